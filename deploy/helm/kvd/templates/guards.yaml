{{- /*
Rejects the upgrades that only the deployed objects show to be harmful. The preflight Job has no
API access. Tools that only render the chart get nothing from lookup, and skip these checks.
*/}}
{{- if .Release.IsUpgrade }}
{{- $name := include "kvd.name" . }}

{{- /*
A new name would start an empty cluster. With new labels, Helm would point the Services at no pods
before the API server rejects the StatefulSet's selector.
*/}}
{{- $label := "app.kubernetes.io/instance" }}
{{- $instance := get (include "kvd.releaseLabels" . | fromYaml) $label }}
{{- $deployed := dict }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $selector := .spec.selector.matchLabels | default dict }}
{{- if and (include "kvd.isOwn" (list $ .)) (ne (get $selector "kvd-role") "read-replica") }}
{{- $_ := set $deployed .metadata.name (get $selector $label) }}
{{- end }}
{{- end }}
{{- if and $deployed (ne (get $deployed $name) $instance) }}
{{- $oldName := keys $deployed | sortAlpha | first }}
{{- $override := ternary $oldName "" (eq (get $deployed $oldName) $oldName) }}
{{- fail (printf "Nothing was changed: fullnameOverride cannot change after the installation, because clients would lose the members or get an empty cluster. Keep fullnameOverride=%q, or reinstall from the backup (docs/operations/helm-values.rst, Reinstall with other settings)" $override) }}
{{- end }}

{{- /* With --enable-certificate-owner-ref, cert-manager's Secret goes with its Certificate. */}}
{{- with .Values.tls.existingSecret }}
{{- range dig "metadata" "ownerReferences" list (lookup "v1" "Secret" $.Release.Namespace .) }}
{{- if and (eq .kind "Certificate") (eq .name $name) }}
{{- if include "kvd.isOwn" (list $ (lookup .apiVersion .kind $.Release.Namespace $name)) }}
{{- fail (printf "Nothing was changed: Kubernetes would delete the Secret %s together with the chart's Certificate, which owns it. Remove the Secret's ownerReferences, or name a copy of it in tls.existingSecret" $.Values.tls.existingSecret) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
