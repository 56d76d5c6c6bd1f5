{{/* The name of the StatefulSet. The labels of its pods limit it to 52 characters. */}}
{{- define "kvd.name" -}}
{{- $name := ternary .Release.Name (printf "%s-kvd" .Release.Name) (contains "kvd" .Release.Name) -}}
{{- if gt (len $name) 52 }}{{ fail "the release name is too long; use at most 48 characters" }}{{ end -}}
{{- $name -}}
{{- end }}

{{- define "kvd.releaseLabels" -}}
app.kubernetes.io/name: kvd
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kvd.memberLabels" -}}
{{ include "kvd.releaseLabels" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "kvd.voterLabels" -}}
{{ include "kvd.memberLabels" . }}
kvd-role: voter
{{- end }}

{{- define "kvd.replicaLabels" -}}
{{ include "kvd.memberLabels" . }}
kvd-role: read-replica
{{- end }}

{{/* The labels of a Job's pod. The argument lists the context and the Job's role. */}}
{{- define "kvd.jobLabels" -}}
{{- $own := set (include "kvd.releaseLabels" (first .) | fromYaml) "app.kubernetes.io/component" (last .) -}}
{{ merge $own (first .).Values.podLabels | toYaml }}
{{- end }}

{{/* The name of the read replicas' StatefulSet and Service. */}}
{{- define "kvd.replicaName" -}}
{{- $name := printf "%s-replica" (include "kvd.name" .) -}}
{{- if gt (len $name) 52 }}{{ fail "the release name is too long for read replicas; use at most 40 characters" }}{{ end -}}
{{- $name -}}
{{- end }}

{{- define "kvd.labels" -}}
{{ include "kvd.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "kvd.memberDomain" -}}
{{ include "kvd.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvd.clientHost" -}}
{{ include "kvd.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The name of the Secret with the certificate, or nothing without TLS. */}}
{{- define "kvd.tlsSecret" -}}
{{- if and .Values.tls.existingSecret .Values.tls.certManager.issuerRef -}}
{{- fail "set either tls.existingSecret or tls.certManager.issuerRef, not both" -}}
{{- else if .Values.tls.certManager.issuerRef -}}
{{ include "kvd.name" . }}-tls
{{- else -}}
{{ .Values.tls.existingSecret }}
{{- end -}}
{{- end }}

{{- define "kvd.scheme" -}}
{{ if include "kvd.tlsSecret" . }}https{{ else }}http{{ end }}
{{- end }}

{{/* kvd's request timeout in seconds, rounded up. It bounds the duration of /readyz. */}}
{{- define "kvd.requestSeconds" -}}
{{ add 5 (div (add (mul 2 .Values.electionTimeout) 999) 1000) }}
{{- end }}

{{/* The kvd options that the chart sets. They are the same for all pods. */}}
{{- define "kvd.chartOptions" -}}
{{- $name := include "kvd.name" . }}
{{- $scheme := include "kvd.scheme" . }}
{{- $domain := include "kvd.memberDomain" . }}
{{- $members := list }}
{{- range until (int .Values.replicaCount) }}
{{- $members = append $members (printf "%s-%d=%s://%s-%d.%s:2380" $name . $scheme $name . $domain) }}
{{- end }}
name: $(POD_NAME)
data-dir: /var/lib/kvd/data
listen-client-urls: {{ $scheme }}://0.0.0.0:2379
listen-peer-urls: {{ $scheme }}://0.0.0.0:2380
listen-metrics-urls: http://0.0.0.0:2381
advertise-client-urls: {{ $scheme }}://$(POD_NAME).{{ $domain }}:2379
initial-advertise-peer-urls: {{ $scheme }}://$(POD_NAME).{{ $domain }}:2380
initial-cluster: {{ join "," $members }}
initial-cluster-token: {{ $domain }}
autopilot: true
autopilot-secret-file: /run/kvd/autopilot/secret
cluster-size: {{ .Values.replicaCount }}
election-timeout: {{ .Values.electionTimeout }}
heartbeat-interval: {{ div .Values.electionTimeout 10 }}
{{- if include "kvd.tlsSecret" . }}
cert-file: /run/kvd/tls/tls.crt
key-file: /run/kvd/tls/tls.key
{{- if .Values.tls.clientCertAuth }}
trusted-ca-file: /run/kvd/tls/ca.crt
client-cert-auth: true
{{- end }}
peer-cert-file: /run/kvd/tls/tls.crt
peer-key-file: /run/kvd/tls/tls.key
peer-trusted-ca-file: /run/kvd/tls/ca.crt
peer-client-cert-auth: true
# Clients have certificates from the same CA, and must not pass as peers.
peer-cert-allowed-hostname: {{ $name }}-0.{{ $domain }}
{{- end }}
{{- with .Values.backup.url }}
backup-url: {{ quote . }}
backup-retention: {{ quote $.Values.backup.retention }}
{{- end }}
{{- with .Values.backup.restoreFrom }}
restore-from: {{ quote . }}
{{- end }}
{{- end }}

{{/* The chart's options, overridden by those under config. */}}
{{- define "kvd.options" -}}
{{- $options := include "kvd.chartOptions" . | fromYaml }}
{{- $given := .Values.config | default dict | deepCopy }}
{{- range .Values.extraEnv }}
{{- if or (hasPrefix "KVD_" .name) (hasPrefix "ETCD_" .name) }}
{{- $_ := set $given (splitList "_" .name | rest | join "-" | lower) .value }}
{{- end }}
{{- end }}
{{- if hasKey $given "force-new-cluster" }}
{{- fail "remove force-new-cluster, which would make each pod form its own cluster (docs/operations/helm.rst, Recover from a lost quorum)" }}
{{- end }}
{{- if eq (get $given "initial-cluster-state" | toString) "new" }}
{{- fail "remove initial-cluster-state=new, which would let pods that have lost their volumes start an empty cluster without authentication" }}
{{- end }}
{{- range list "name" "data-dir" "cluster-size" "read-replica" "listen-peer-urls" "initial-advertise-peer-urls" }}
{{- if hasKey $given . }}
{{- fail (printf "remove %s from config and extraEnv, because the chart must control it to keep the quorum" .) }}
{{- end }}
{{- end }}
{{- range $option, $value := .Values.config }}
{{- $_ := set $options $option $value }}
{{- end }}
{{- toJson $options }}
{{- end }}

{{/* The settings that the client Services share, apart from their annotations. */}}
{{- define "kvd.serviceSettings" -}}
{{ omit .Values.service "annotations" | toYaml }}
ports:
  - {name: client, port: 2379, targetPort: client}
{{- end }}

{{/* Pod settings for the restricted Pod Security Standard, and for scheduling. */}}
{{- define "kvd.podSettings" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- $restricted := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- merge (dict "fsGroupChangePolicy" "OnRootMismatch") .Values.podSecurityContext $restricted | toYaml | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvd.containerSettings" -}}
{{- $repository := required "set image.repository to an image built from deploy/Dockerfile" .Values.image.repository -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The variables that connect kvctl to the cluster, apart from the endpoints. */}}
{{- define "kvd.kvctlEnvironment" -}}
- {name: KVCTL_API, value: "3"}
{{- if include "kvd.tlsSecret" . }}
- {name: KVCTL_CACERT, value: /run/kvd/tls/ca.crt}
- {name: KVCTL_CERT, value: /run/kvd/tls/tls.crt}
- {name: KVCTL_KEY, value: /run/kvd/tls/tls.key}
{{- end }}
{{- end }}
