apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "kvd.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
automountServiceAccountToken: false
