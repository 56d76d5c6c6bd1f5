apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "kvd.metadata" (list . "") }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "kvd.voterLabels" . | nindent 6 }}
