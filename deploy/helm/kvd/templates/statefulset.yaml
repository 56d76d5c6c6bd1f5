{{- $name := include "kvd.name" . }}
{{- $tlsSecret := include "kvd.tlsSecret" . }}
{{- $requestSeconds := include "kvd.requestSeconds" . | int }}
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
  # Give a restarted member time to regain its vote before the next one stops.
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
      {{- include "kvd.podSettings" . | nindent 6 }}
      # A member hands over its vote and its leadership, and then drains its clients.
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
                exec kvd --force-new-cluster
              fi
              exec kvd
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- $options := include "kvd.options" . | fromYaml }}
            {{- $_ := set $options "read-replica" $isReplica }}
            {{- range $option, $value := $options }}
            - name: KVD_{{ $option | upper | replace "-" "_" }}
              {{- /* toJson keeps large numbers out of scientific notation. */}}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
            {{- end }}
            - name: KVCTL_ENDPOINTS
              value: {{ include "kvd.scheme" . }}://$(POD_NAME).{{ include "kvd.memberDomain" . }}:2379
            {{- include "kvd.kvctlEnvironment" . | nindent 12 }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          envFrom:
            - configMapRef: {name: {{ $name }}-bootstrapped, optional: true}
            {{- with .Values.backup.credentialsSecret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # The metrics port needs no certificate. Its /livez passes without a quorum,
          # and while the member reads its WAL or waits to join.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: {{ $requestSeconds }}
            failureThreshold: 150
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
            - {name: autopilot, mountPath: /run/kvd/autopilot, readOnly: true}
            {{- if $tlsSecret }}
            - {name: tls, mountPath: /run/kvd/tls, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: autopilot
          secret:
            secretName: {{ .Values.autopilot.existingSecret | default (printf "%s-autopilot" $name) | quote }}
        {{- if $tlsSecret }}
        - name: tls
          secret:
            secretName: {{ quote $tlsSecret }}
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
