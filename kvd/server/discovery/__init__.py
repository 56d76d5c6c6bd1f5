"""Discovery of the founders of a cluster, by a discovery service or DNS SRV records."""
