# A kubeadm patch that runs kvd in the static pod of a stacked etcd (docs/operations/kubernetes-datastore.rst).
- op: replace
  path: /spec/containers/0/image
  value: registry.example.com/kvd:27.2.7
- op: replace
  path: /spec/containers/0/command/0
  value: kvd
# Only root can read the keys that kubeadm creates.
- op: add
  path: /spec/containers/0/securityContext
  value: {runAsUser: 0, runAsGroup: 0}
