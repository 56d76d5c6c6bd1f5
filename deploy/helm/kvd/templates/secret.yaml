{{- if not .Values.autopilot.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (printf "%s-autopilot" (include "kvd.name" .)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kvd.name" . }}-autopilot
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
data:
  # Upgrades keep the secret, because old and new pods must admit each other.
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $existing | quote }}
{{- end }}
