"""Helpers that ``test_replay.py`` shares with other tests."""

from kvd.features.backup.claims import NO_CLAIM, ArchiveClaim

SECOND = 10**9

CLAIM = ArchiveClaim("0001.00000001.a", NO_CLAIM, 1, 0)
