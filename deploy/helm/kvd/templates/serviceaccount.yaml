apiVersion: v1
kind: ServiceAccount
{{ include "kvd.metadata" (list . "") }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
automountServiceAccountToken: false
