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


def write(sequence):
    request = EntryRequest(
        request_id=RequestId(7, sequence), time_ns=0, machine="v2", body=b""
    )
    return EntryKind.NORMAL, encode_request(request)


def forward(side, sequence, term=TERM, *, is_resent=False, is_transferring=False):
    """Forward a write, and return whether it is passed to Raft."""
    message = Propose(1, 7, term, (write(sequence),), is_resent)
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


def test_duplicate_is_dropped_after_request_ids_were_evicted_out_of_order():
    side = leader_side([], seen_max=2)
    assert all(forward(side, sequence) for sequence in (2, 1, 3, 4))
    assert not forward(side, 2)


def test_evicted_duplicate_that_is_not_bound_to_a_term_is_dropped_in_a_later_term():
    side = leader_side([], seen_max=2)
    assert all(forward(side, sequence, term=0) for sequence in (1, 2, 3))
    duplicate = Propose(1, 7, 0, (write(1),))
    assert side.admit(duplicate, term=TERM + 1, is_transferring=False) is None


def test_duplicate_is_dropped_if_another_member_passes_it_on():
    side = leader_side([])
    assert forward(side, 1, term=0)
    duplicate = Propose(1, 8, 0, (write(1),))
    assert side.admit(duplicate, term=TERM, is_transferring=False) is None


def test_write_that_is_not_bound_to_a_term_is_never_forgotten():
    """Raft may have passed it on to another leader instead of dropping it."""
    side = leader_side([])
    assert forward(side, 1, term=0)
    side.forget_dropped(Propose(1, 7, 0, (write(1),)))
    assert not forward(side, 1, term=0)


def test_write_without_disk_space_does_not_make_the_leader_forget_the_rest_of_a_batch():
    _, too_large = write(2)
    side = LeaderSide(
        seen_max=10,
        disk_space=SimpleNamespace(
            reserve_for_forwarded=lambda _, data: "full" if data == too_large else None
        ),
        reject=lambda *_: False,
        hold=None,
        send=None,
    )
    batch = Propose(1, 7, TERM, (write(1), write(2)))
    assert side.admit(batch, term=TERM, is_transferring=False).proposals == (write(1),)
    assert not forward(side, 1, is_resent=True)


def test_only_writes_that_are_not_bound_to_a_term_are_held_for_the_next_leader():
    held = []
    side = leader_side(held)
    forward(side, 1, is_transferring=True)
    assert held == []
    forward(side, 2, term=0, is_transferring=True)
    assert len(held) == 1
