# Gives each pod a stable name. Members must find each other before they are ready.
apiVersion: v1
kind: Service
{{ include "kvd.metadata" (list . "-members") }}
    app.kubernetes.io/component: member
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "kvd.memberLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
# Sends clients to the voters that are ready.
apiVersion: v1
kind: Service
{{ include "kvd.metadata" (list . "") }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  selector:
    {{- include "kvd.voterLabels" . | nindent 4 }}
  {{- include "kvd.serviceSettings" . | nindent 2 }}
{{- if .Values.readReplicaCount }}
---
# Sends clients to the read replicas that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.replicaName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  selector:
    {{- include "kvd.replicaLabels" . | nindent 4 }}
  {{- include "kvd.serviceSettings" . | nindent 2 }}
{{- end }}
