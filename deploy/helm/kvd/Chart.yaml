apiVersion: v2
name: kvd
description: A distributed, etcd-compatible key-value store that manages its own membership
type: application
version: 27.2.7
appVersion: "27.2.7"
kubeVersion: ">=1.25.0-0"
keywords: [etcd, key-value store, raft]
