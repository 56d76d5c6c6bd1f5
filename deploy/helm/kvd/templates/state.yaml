{{- $name := include "kvd.name" . }}
# The first ready pod adds initial-cluster-state, so that the release bootstraps only once.
apiVersion: v1
kind: ConfigMap
{{ include "kvd.metadata" (list . "-state") }}
data:
  replicaCount: {{ quote .Values.replicaCount }}
  persistence: {{ include "kvd.persistence" . | quote }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "kvd.metadata" (list . "") }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-state], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "kvd.metadata" (list . "") }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
