{{- $existing := lookup "v1" "Secret" .Release.Namespace (printf "%s-autopilot" (include "kvd.name" .)) }}
{{- /*
Pods need this Secret until the last one is replaced, and for good if autopilot.existingSecret
names it. The annotations keep it. It is rendered for as long as it exists, because the chart of an
earlier release may have created it without them.
*/}}
{{- if or (not .Values.autopilot.existingSecret) (include "kvd.isOwn" (list . $existing)) }}
apiVersion: v1
kind: Secret
{{ include "kvd.metadata" (list . "-autopilot") }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false
data:
  # Helm keeps the secret. Other tools replace it, and the members follow within minutes.
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $existing | quote }}
{{- end }}
