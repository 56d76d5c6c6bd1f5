"""Constants for the tests that replay a backup archive."""

from kvd.features.backup.archive.claims import NO_CLAIM, ArchiveClaim

SECOND = 10**9

CLAIM = ArchiveClaim("0001.00000001.a", NO_CLAIM, 1, 0)
