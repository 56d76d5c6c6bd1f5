"""The state machine of etcd's v3 store: keys with revisions, transactions, watchers, leases."""
