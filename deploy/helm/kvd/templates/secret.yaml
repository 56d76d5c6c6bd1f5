{{- if not .Values.autopilot.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (printf "%s-autopilot" (include "kvd.name" .)) }}
apiVersion: v1
kind: Secret
{{ include "kvd.metadata" (list . "-autopilot") }}
data:
  # Helm keeps the secret. Other tools replace it, and the members follow within minutes.
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $existing | quote }}
{{- end }}
