"""The Lock and Election services, which are built on keys, leases and watches."""
