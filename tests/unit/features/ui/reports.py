"""Status reports and periods of a timeline for tests."""

from kvd.features.ui.member_report import MemberReport
from kvd.features.ui.timeline import ClusterView, ListedMember, MemberKind, Period

NOW = 1_766_188_800_000


def ago(seconds):
    return NOW - round(seconds * 1000)


def report(began=3600, **other):
    """Build a member report, by default that of a follower of member 1."""
    known = {
        "now": NOW,
        "began": ago(began),
        "state": "follower",
        "leader": "1",
        "term": 7,
        "commit": 1000,
        "applied": 1000,
        "restoring": False,
        "healthy": True,
        "store_is_full": False,
        "version": "3.5.21",
        "own_version": "1.0",
        "memory": 1 << 20,
    }
    return MemberReport(**(known | other))


def listed(member_id, kind=MemberKind.VOTER):
    return ListedMember(member_id, f"m{member_id}", kind, True, "http://host:2380")


MEMBERS = listed(1), listed(2), listed(3)


def view(leader=1, term=7, members=MEMBERS, unreachable=(), cut_links=(), **other):
    return ClusterView(
        leader, term, members, frozenset(unreachable), frozenset(cut_links), **other
    )


def period(begin, end, **seen):
    """Build a period whose times are in seconds ago."""
    return Period(ago(begin), ago(end), view(**seen))
