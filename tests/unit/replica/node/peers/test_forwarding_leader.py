"""A leader lets no forwarded write take effect twice."""

from types import SimpleNamespace

import pytest

from kvd.raft.messages import EntryKind, Propose
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.replica.node.peers.forwarding_leader import LeaderSide

pytestmark = pytest.mark.source_only("fakes a compiled class")

TERM = 2


def leader_side(held, seen_max=10):
    return LeaderSide(
        seen_max=seen_max,
        disk_space=SimpleNamespace(reserve_for_forwarded=lambda *_: None),
        reject=None,
        hold=held.append,
        send=None,
    )


def forward(side, sequence, term=TERM, *, is_resent=False, is_transferring=False):
    """Forward a write, and return whether it is passed to Raft."""
    request = EntryRequest(
        request_id=RequestId(7, sequence), time_ns=0, machine="v2", body=b""
    )
    proposals = ((EntryKind.NORMAL, encode_request(request)),)
    message = Propose(1, 7, term, proposals, is_resent)
    return side.admit(message, term=TERM, is_transferring=is_transferring) is not None


def test_resent_write_is_admitted_only_if_the_first_message_was_lost():
    side = leader_side([])
    assert forward(side, 1)
    assert not forward(side, 1, is_resent=True)
    assert forward(side, 2, is_resent=True)


@pytest.mark.parametrize("term", [0, TERM])
def test_duplicate_is_dropped_after_its_request_id_has_been_evicted(term):
    side = leader_side([], seen_max=2)
    assert all(forward(side, sequence, term) for sequence in (1, 2, 3))
    assert not forward(side, 1, term)
    assert forward(side, 4, term)


def test_only_writes_that_are_not_bound_to_a_term_are_held_for_the_next_leader():
    held = []
    side = leader_side(held)
    forward(side, 1, is_transferring=True)
    assert held == []
    forward(side, 2, term=0, is_transferring=True)
    assert len(held) == 1
