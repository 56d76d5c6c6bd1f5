"""The services of etcd's v3 API, and its JSON gateway."""
