"""Databases of etcd's, with the state of the v3 API: they are written and read."""
