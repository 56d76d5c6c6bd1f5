{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "kvd.metadata" (list . "") }}
spec:
  podSelector:
    matchLabels:
      {{- include "kvd.memberLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The members, and the chart's Jobs.
    - from:
        - podSelector:
            matchLabels:
              {{- include "kvd.releaseLabels" . | nindent 14 }}
    - ports: [{port: client}, {port: metrics}]
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
