{{- if .Values.metrics.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "kvd.metadata" (list . "") }}
    {{- with .Values.metrics.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # With job="kvd", the alerts also cover a member that has never responded.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "kvd.memberLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      relabelings:
        # Unlike its address, a pod's name survives a restart.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- if .Values.metrics.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "kvd.metadata" (list . "") }}
    {{- with .Values.metrics.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- /* The file is a symbolic link to deploy/alerts.yml. */}}
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
