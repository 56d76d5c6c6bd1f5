apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvd.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "kvd.voterLabels" . | nindent 6 }}
