"""The commands for keys and leases of the v3 API, as those of etcdctl 3."""
