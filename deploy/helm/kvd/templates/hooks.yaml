{{- /* docs/design/helm.rst explains these hooks. */}}
{{- $name := include "kvd.name" . }}
{{- $peerUrls := list }}
{{- range until 7 }}
{{- $peerUrls = append $peerUrls (printf "%s://%s-%d.%s:2380" (include "kvd.scheme" $) $name . (include "kvd.memberDomain" $)) }}
{{- end }}
{{- $timeout := add1 (include "kvd.requestSeconds" .) }}
{{- $restores := hasKey (include "kvd.options" . | fromYaml) "restore-from" }}
{{- $target := dict "name" $name "revision" .Release.Revision "size" .Values.replicaCount "peer_urls" $peerUrls "restores" $restores "timeout_seconds" $timeout }}

{{- /* A rollback runs the hooks of its target, so no revision omits pre-rollback. */}}
{{- $isSkipped := eq (int .Values.preflight.skipRevision) .Release.Revision }}
{{- $jobs := dict "preflight" (ternary "pre-rollback" "pre-upgrade,pre-rollback" $isSkipped) "test" "test" }}
{{- $isBootstrapped := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-bootstrapped" $name) }}
{{- if not $isBootstrapped }}
{{- $_ := set $jobs "bootstrap" "post-install,post-upgrade" }}
{{- end }}

{{- range $job, $events := $jobs }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- if ne $job "bootstrap" }}
  backoffLimit: 0
  {{- end }}
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "kvd.jobLabels" (list . $job) | nindent 8 }}
    spec:
      {{- include "kvd.podSettings" . | nindent 6 }}
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: {{ $job }}
          {{- include "kvd.containerSettings" . | nindent 10 }}
          command:
            - python3
            - -c
            - |
              {{- .Files.Get "files/hooks.py" | nindent 14 }}
          args: [{{ $job }}, {{ toJson $target | quote }}]
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
{{- end }}
{{- end }}
{{- if not $isBootstrapped }}
---
# Once a cluster exists, pods that have all lost their volumes must not start another.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-bootstrapped
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "-1"
data:
  KVD_INITIAL_CLUSTER_STATE: existing
{{- end }}
---
# Helm does not uninstall hooks, so this one replaces that ConfigMap and deletes itself.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-bootstrapped
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: post-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
