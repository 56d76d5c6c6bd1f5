"""The paths of the Lease and KV methods that the lease tests call."""

LEASE = "/etcdserverpb.Lease/"
GRANT, REVOKE, ALIVE, LEFT, ALL = (
    f"{LEASE}Lease{name}"
    for name in ("Grant", "Revoke", "KeepAlive", "TimeToLive", "Leases")
)
PUT, RANGE, DELETE = (
    f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "DeleteRange")
)
