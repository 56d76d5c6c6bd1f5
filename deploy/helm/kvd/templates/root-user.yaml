{{- if .Values.auth.rootPasswordSecret }}
{{- $tlsSecret := include "kvd.tlsSecret" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvd.name" . }}-root-user
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  activeDeadlineSeconds: 900
  template:
    metadata:
      labels:
        {{- include "kvd.jobLabels" (list . "root-user") | nindent 8 }}
    spec:
      {{- include "kvd.podSettings" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
        - name: root-user
          {{- include "kvd.containerSettings" . | nindent 10 }}
          command:
            - sh
            - -euc
            - |
              # On a busy node, hashing a password can outlast the default timeouts.
              kvctl() { command kvctl --timeout 30s --total-timeout 60s "$@"; }
              with_password() { printf '%s\n' "$ROOT_PASSWORD" | kvctl "$@"; }
              # kvctl can log in only after authentication is enabled. Every step may
              # have run before, and the final login shows whether they all took effect.
              until with_password --user root auth status | grep 'Status: true'; do
                if kvctl auth status | grep 'Status: false'; then
                  with_password user add root || with_password user passwd root
                  kvctl role add root || true
                  kvctl user grant-role root root
                  kvctl auth enable
                else
                  echo "waiting for a cluster that accepts the password in the Secret"
                  sleep 3
                fi
              done
          env:
            - name: ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote .Values.auth.rootPasswordSecret }}, key: password}
            - name: KVCTL_ENDPOINTS
              value: {{ include "kvd.scheme" . }}://{{ include "kvd.clientHost" . }}:2379
            {{- include "kvd.kvctlEnvironment" . | nindent 12 }}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          {{- if $tlsSecret }}
          volumeMounts:
            - {name: tls, mountPath: /run/kvd/tls, readOnly: true}
      volumes:
        - name: tls
          secret:
            secretName: {{ quote $tlsSecret }}
          {{- end }}
{{- end }}
