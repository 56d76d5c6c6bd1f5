{{- if .Values.tls.certManager.issuerRef }}
{{- $name := include "kvd.name" . }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "kvd.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  secretName: {{ include "kvd.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  commonName: {{ $name }}-member
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    - "*.{{ include "kvd.memberDomain" . }}"
    - {{ include "kvd.clientHost" . }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}
    # For kubectl port-forward.
    - localhost
{{- end }}
