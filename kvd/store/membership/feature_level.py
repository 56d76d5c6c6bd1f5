"""
Feature levels: the log entries and snapshot formats that a release can write and read.

=====  ==================================================================================
level  what takes part from it on
=====  ==================================================================================
1      machines ``cluster``, ``auth`` and ``v2``; the comparison of states
2      machine ``v3``
3      members that stay learners until they are promoted
4      users and roles of the v3 API
5      imports of keys with their revisions; owners of leases;
       the revision bump after a restore
=====  ==================================================================================

A cluster has the level that all of its members can apply
(``docs/design/feature-level.rst``).
"""

from __future__ import annotations

from typing import Final

FIRST: Final = 1
"""The feature level of members and clusters that name none."""

STAYING_LEARNERS: Final = 3

V3_USERS: Final = 4

IMPORTS: Final = 5

LEASE_OWNERS: Final = 5

REVISION_BUMP: Final = 5

NEWEST: Final = IMPORTS
"""The highest feature level that this release can apply."""
