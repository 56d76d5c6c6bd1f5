"""The paths of the Maintenance methods that the authentication tests call."""

ALARM, DEFRAGMENT, HASH = (
    f"/etcdserverpb.Maintenance/{name}" for name in ("Alarm", "Defragment", "HashKV")
)
