# A StatefulSet as people write it for etcd, with kvd's image and a root password.
apiVersion: v1
kind: Service
metadata: {name: kvd}
spec:
  selector: {kvd-role: voter}
  ports: [{port: 2379}]
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {kvd-role: voter}
  ports: [{port: 2380}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kvd}
spec:
  replicas: 3
  serviceName: peers
  podManagementPolicy: Parallel
  selector:
    matchLabels: {kvd-role: voter}
  template:
    metadata:
      labels: {kvd-role: voter, app.kubernetes.io/name: kvd}
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 1001
        fsGroup: 1001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: etcd
          image: localhost/kvd:test
          command: [/usr/local/bin/etcd]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          env:
            - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ETCD_DATA_DIR, value: /data/default.etcd}
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:8080"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://$(ETCD_NAME).peers:2379"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(ETCD_NAME).peers:2380"}
            - name: ETCD_INITIAL_CLUSTER
              value: kvd-0=http://kvd-0.peers:2380,kvd-1=http://kvd-1.peers:2380,kvd-2=http://kvd-2.peers:2380
            - {name: ETCD_INITIAL_CLUSTER_STATE, value: new}
            - {name: KVD_ROOT_PASSWORD_FILE, value: /secret/password}
          readinessProbe:
            httpGet: {path: /readyz, port: 8080}
            periodSeconds: 2
            timeoutSeconds: 10
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: root, mountPath: /secret}
      volumes:
        - {name: root, secret: {secretName: root}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: NAMESPACE
        resources: {requests: {storage: 1Gi}}
