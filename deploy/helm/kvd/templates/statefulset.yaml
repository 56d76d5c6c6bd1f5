{{- $name := include "kvd.name" . }}
{{- $tlsSecret := include "kvd.tlsSecret" . }}
{{- $secrets := dict "autopilot" (.Values.autopilot.existingSecret | default (printf "%s-autopilot" $name)) }}
{{- with $tlsSecret }}{{ $_ := set $secrets "tls" . }}{{ end }}
{{- with .Values.auth.rootPasswordSecret }}{{ $_ := set $secrets "root" . }}{{ end }}
{{- $requestSeconds := include "kvd.requestSeconds" . | int }}
{{- $usesApi := .Values.rbac.create }}
{{- $script := .Files.Get "files/pod.py" | quote }}
{{- $state := printf "/api/v1/namespaces/%s/configmaps/%s-state" .Release.Namespace $name }}
{{- /* The voters and the read replicas share one pod template. */}}
{{- range $isReplica := ternary (list false true) (list false) (gt (int .Values.readReplicaCount) 0) }}
{{- with $ }}
{{- $labels := include (ternary "kvd.replicaLabels" "kvd.voterLabels" $isReplica) . | fromYaml }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include (ternary "kvd.replicaName" "kvd.name" $isReplica) . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  replicas: {{ ternary .Values.readReplicaCount .Values.replicaCount $isReplica }}
  serviceName: {{ $name }}-members
  # No member is ready before the others have started.
  podManagementPolicy: Parallel
  # Give a new member time to get its vote before the next one stops.
  minReadySeconds: {{ div (add (mul 3 .Values.electionTimeout) 999) 1000 }}
  selector:
    matchLabels:
      {{- toYaml $labels | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (dict) $labels .Values.podLabels | toYaml | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: {{ $usesApi }}
      {{- include "kvd.podSettings" . | nindent 6 }}
      # A member may hand over its vote and its leadership, and then drains its clients.
      terminationGracePeriodSeconds: {{ add 15 (mul 3 $requestSeconds) }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $labels) }}
          {{- if and (eq .Values.podAntiAffinity "required") (not $isReplica) }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $term }}
          {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      containers:
        - name: kvd
          {{- include "kvd.containerSettings" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              # A recent marker file applies force-new-cluster to one start of one pod.
              marker=/var/lib/kvd/force-new-cluster
              if [ -e $marker ] && find $marker -mmin -10 -delete -print | grep -q .; then
                exec kvd "$@" --force-new-cluster
              fi
              exec kvd "$@"
            - kvd
            {{- if .Values.auth.rootPasswordSecret }}
            # An older image fails on this flag, whereas it would ignore a variable.
            - --root-password-file=/run/kvd/root/password
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: KVD_READ_REPLICA, value: {{ quote $isReplica }}}
            - {name: KVCTL_API, value: "3"}
            - name: KVCTL_ENDPOINTS
              value: {{ include "kvd.scheme" . }}://$(POD_NAME).{{ include "kvd.memberDomain" . }}:2379
            {{- if $tlsSecret }}
            - {name: KVCTL_CACERT, value: /run/kvd/tls/ca.crt}
            - {name: KVCTL_CERT, value: /run/kvd/tls/tls.crt}
            - {name: KVCTL_KEY, value: /run/kvd/tls/tls.key}
            {{- end }}
            {{- include "kvd.environment" . | trim | nindent 12 }}
          {{- with .Values.backup.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          {{- if and $usesApi (not $isReplica) }}
          lifecycle:
            preStop:
              exec: {command: [python3, -Ic, {{ $script }}, stopping, {{ $state }}]}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # The metrics port needs no certificate. Its /livez passes without a quorum,
          # and while the member reads its WAL or waits to join.
          startupProbe:
            {{- if $usesApi }}
            exec: {command: [python3, -Ic, {{ $script }}, started, {{ $state }}]}
            {{- else }}
            httpGet: {path: /livez, port: metrics}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: {{ add 5 $requestSeconds }}
            # A new cluster may wait for its pods or for a restore.
            failureThreshold: 10000
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: {{ $requestSeconds }}
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: {{ add1 $requestSeconds }}
            # An election must not take all members out of the Service.
            failureThreshold: {{ div $requestSeconds 2 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvd}
            {{- range $volume, $_ := $secrets }}
            - {name: {{ $volume }}, mountPath: /run/kvd/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- range $volume, $secret := $secrets }}
        - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
{{- end }}
{{- end }}
