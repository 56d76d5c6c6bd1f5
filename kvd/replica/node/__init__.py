"""A member of the cluster: drives the Raft core and answers requests."""
