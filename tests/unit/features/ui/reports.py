"""Reports of members for tests."""

from kvd.features.ui.member_history import PeerState, PeerStateInterval
from kvd.features.ui.member_report import MemberReport

NOW = 1_766_188_800_000


def ago(seconds):
    return NOW - round(seconds * 1000)


def report(*spans, began=3600, **other):
    """
    Build a member report, by default that of a follower of member 1.

    :param spans: (state, member ID, term, start, end), with times in seconds ago.
    """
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
        "spans": [
            PeerStateInterval(
                view, member, term, ago(begin), None if end is None else ago(end)
            )
            for view, member, term, begin, end in spans
        ],
    }
    return MemberReport(**(known | other))


LEADS, CONNECTED, DISCONNECTED = (
    PeerState.LEADS,
    PeerState.CONNECTED,
    PeerState.DISCONNECTED,
)
