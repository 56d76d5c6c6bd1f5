"""etcd's v2 API in HTTP: keys, watches, members, users and statistics."""
