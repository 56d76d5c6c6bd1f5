"""Helpers that ``test_v3_auth.py`` shares with other tests."""

ALARM, DEFRAGMENT, HASH = (
    f"/etcdserverpb.Maintenance/{name}" for name in ("Alarm", "Defragment", "HashKV")
)
