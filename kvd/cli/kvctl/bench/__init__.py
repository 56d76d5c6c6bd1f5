"""``kvctl bench``: puts a load on a cluster and measures its answers."""
