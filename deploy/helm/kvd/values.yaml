# docs/operations/helm.rst explains how to use these values, and docs/operations/helm-values.rst
# which of them can change later.

# The name of all objects, by default derived from the release. Never change it later.
fullnameOverride: ""

# The number of voting members: 1, 3, 5 or 7. Change it with helm upgrade, not with
# kubectl scale. An upgrade can remove two members at a time, down to three.
replicaCount: 3

# The number of read replicas, which serve clients but never vote. They get their own
# Service, and otherwise use the same values as the voters.
readReplicaCount: 0

image:
  # Required. Build the image from deploy/Dockerfile, and push it to your registry.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  # For example sha256:4f5c... A digest takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# In milliseconds. The heartbeat interval is a tenth of it. The timeouts of the probes
# and the termination grace period grow with it.
electionTimeout: 1000

# More kvd options, by their names in docs/reference/configuration.rst. They override the options
# that the chart sets, including its defaults enable-v2: false and auto-compaction-retention: 1h.
config: {}

# Additions to the members' pods, in the syntax of a Pod's spec.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

preflight:
  # A Job rejects an upgrade or a rollback with invalid options, or that could cost the
  # quorum. To skip it once, set this to the Helm revision that the upgrade will create.
  skipRevision: 0
  # Replaces the Jobs' requests (50m, 128Mi) and limits (500m, 256Mi).
  resources: {}

rbac:
  # Lets the pods get and patch one ConfigMap. Without that, set config.initial-cluster-state
  # to existing after the installation, and expect short outages while the cluster shrinks.
  create: true

# The client Services of the voters and the read replicas. Other fields of a Service's
# spec, such as loadBalancerSourceRanges or trafficDistribution, are passed on.
# publishNotReadyAddresses is rejected, because readiness keeps clients from the wrong data.
service:
  type: ClusterIP
  annotations: {}

clusterDomain: cluster.local

# An upgrade alone cannot change these (docs/operations/helm-values.rst, Enlarge the volumes).
persistence:
  # The default quota is at most a sixth of this: about 1.3 GiB, or 2 GiB from 13Gi.
  size: 8Gi
  # Empty selects the default StorageClass.
  storageClass: ""

# A member uses one core, and keeps the whole store in memory. Avoid a CPU limit,
# because throttling delays heartbeats. A memory limit also lowers the default quota.
resources:
  requests:
    cpu: 250m
    memory: 512Mi

autopilot:
  # A Secret whose key "secret" admits members to the cluster. If this is empty, the
  # chart generates one. Set it with Argo CD, which would report each new one as drift.
  existingSecret: ""

# Set one of these two sources to use TLS for both clients and peers.
tls:
  # A Secret with the keys tls.crt, tls.key and ca.crt.
  existingSecret: ""
  certManager:
    # For example {name: my-ca, kind: ClusterIssuer}. The issuer must provide ca.crt.
    issuerRef: {}
  # Whether clients need a certificate from the same CA. Peers always do.
  clientCertAuth: true

auth:
  # A Secret with the key "password". If this is set, the members create the user root and
  # enable authentication before they serve any client.
  rootPasswordSecret: ""

backup:
  # s3://BUCKET/PREFIX enables continuous backup.
  url: ""
  retention: 168h
  # The archive that a cluster without any data restores. It may be the same as url.
  restoreFrom: ""
  # A Secret with AWS_ACCESS_KEY_ID and the other AWS variables as its keys.
  credentialsSecret: ""

serviceAccount:
  # For example, the IAM role that may write the backup.
  annotations: {}

# Both need the Prometheus Operator. Use the labels that your Prometheus selects.
metrics:
  serviceMonitor:
    enabled: false
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}

networkPolicy:
  # Lets only members connect to the peer port.
  enabled: true
  # Who may connect to the client and metrics ports, as NetworkPolicy peers. Empty
  # allows everyone.
  clients: []

# "required" runs each voter on its own node. "preferred" lets voters share a node, so
# the failure of one node can cost the quorum. Read replicas may always share a node.
podAntiAffinity: required
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
# For the pods of the members and of the chart's Jobs.
podLabels: {}

# The user of the image. Set these to null on OpenShift, which assigns its own IDs.
podSecurityContext:
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
