{{- if .Values.tls.certManager.issuerRef }}
{{- $name := include "kvd.name" . }}
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "kvd.metadata" (list . "") }}
spec:
  secretName: {{ include "kvd.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  commonName: {{ $name }}-member
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    - "*.{{ include "kvd.memberDomain" . }}"
    {{- /* Always name the replicas' Service, so that adding replicas needs no renewal. */}}
    {{- range list $name (printf "%s-replica" $name) }}
    - {{ . }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    - {{ . }}.{{ $.Release.Namespace }}.svc
    - {{ . }}.{{ $.Release.Namespace }}
    - {{ . }}
    {{- end }}
    # For kubectl port-forward.
    - localhost
{{- end }}
