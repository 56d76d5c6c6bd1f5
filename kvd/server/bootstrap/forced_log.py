"""
Log entries for ``force-new-cluster``: remove all other members, whatever the log holds.

The changes go into the log behind all that is there, so that indexes go on and every
later start comes to the same. They are committed without a vote, as there is no other voter.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import attrs

from kvd.errors import RequestError, StorageError, invariant
from kvd.raft.codec import decode_change
from kvd.raft.messages import ChangeKind, ConfigChange, Entry, EntryKind, HardState
from kvd.replica.apply import revision_bump
from kvd.replica.apply.request import (
    NO_REQUEST,
    Request,
    decode_request,
    encode_request,
    untag_change,
)
from kvd.replica.apply.sections import SectionReader
from kvd.server.bootstrap.identity import committed_changes
from kvd.store.membership.codec import encode_level, encode_publish, encode_record
from kvd.store.membership.feature_level import REVISION_BUMP
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from kvd.store.state_machine import run_to_completion


def restore_cluster(cluster: ClusterMachine, content: bytes) -> bool:
    """
    Fill the machine from the beginning of a snapshot's content; false if that is too
    short.

    Its section is the first; the others are not looked at.
    """
    try:
        for section in SectionReader([content]).sections():
            if section.name == cluster.name:
                run_to_completion(
                    cluster.restoring(version=section.version, chunks=section.chunks)
                )()
                return True
            for _ in section.chunks:
                pass
    except StorageError:
        return False
    return False


def replay_membership(cluster: ClusterMachine, entries: Iterable[Entry]) -> None:
    """Apply the membership changes of the log, and nothing else of it."""
    for index, _, kind, data in entries:
        if kind is EntryKind.CHANGE:
            cluster.change(untag_change(decode_change(data))[1])
        elif kind is EntryKind.NORMAL:
            try:
                request = decode_request(data)
            except RequestError:
                continue  # as when it is applied: nothing comes of it
            if request.machine == cluster.name:
                cluster.apply(index=index, time_ns=request.time_ns, body=request.body)


def forced_changes(
    cluster: ClusterMachine, own: MemberRecord
) -> tuple[ConfigChange, ...]:
    """
    The changes that leave this member as the only one; none if it already is.

    :param cluster: the cluster machine as it stands at the end of the log; carries the
        changes out.
    :param own: the record with which this member is added if it is none yet.
    """
    own_id = own.member_id
    invariant(own_id not in cluster.removed, "a removed member cannot be added again")
    changes: list[ConfigChange] = []

    def change(kind: ChangeKind, record: MemberRecord) -> None:
        config_change = ConfigChange(kind, record.member_id, encode_record(record))
        outcome = cluster.change(config_change)
        invariant(
            isinstance(outcome, MemberRecord),
            f"forced membership change {config_change} was rejected: {outcome}",
        )
        changes.append(config_change)

    known = cluster.member(own_id)
    last = _voter_to_remove_last(cluster, own)
    if known is not None and known.learner:
        change(ChangeKind.ADD_VOTER, known)
    for record in cluster.members():
        if record.member_id not in {own_id, last.member_id if last else own_id}:
            change(ChangeKind.REMOVE, record)
    if last is not None:
        if not set(last.peer_urls).isdisjoint(own.peer_urls):
            # Two members never have one URL, not even for this moment.
            placeholder_url = f"http://{last.member_id:x}.invalid:2380"
            change(ChangeKind.UPDATE, attrs.evolve(last, peer_urls=(placeholder_url,)))
        change(ChangeKind.ADD_VOTER, own)
        change(ChangeKind.REMOVE, last)
    elif known is None:
        change(ChangeKind.ADD_VOTER, own)
    return tuple(changes)


def _voter_to_remove_last(
    cluster: ClusterMachine, own: MemberRecord
) -> MemberRecord | None:
    """
    The member that is removed last, once this one is there, since a cluster needs a
    voter; None if this one is there already. Preferably one whose URLs no other member
    has.
    """
    if cluster.member(own.member_id) is not None:
        return None
    voters = [record for record in cluster.members() if not record.learner]
    wanted = set(own.peer_urls)
    return min(
        voters, key=lambda voter: not wanted.isdisjoint(voter.peer_urls), default=None
    )


def bump_requests(cluster: ClusterMachine, body: bytes, time_ns: int) -> list[Request]:
    """
    Return the requests that bump the revisions of a single-member cluster.

    Data of an older release first needs a higher feature level. The only member
    publishes that level and raises the cluster to it, as it would after starting.
    """
    requests = []
    if cluster.feature_level < REVISION_BUMP:
        (own,) = cluster.members()
        publish = encode_publish(
            own.member_id, own.name, own.client_urls, own.directory_id, REVISION_BUMP
        )
        requests += [
            Request(cluster.name, NO_REQUEST, time_ns, publish),
            Request(cluster.name, NO_REQUEST, time_ns, encode_level(REVISION_BUMP)),
        ]
    return [*requests, Request(revision_bump.NAME, NO_REQUEST, time_ns, body)]


def build_forced_append(
    changes: Sequence[ConfigChange],
    requests: Sequence[Request] = (),
    *,
    last_index: int,
    member_id: int,
    term: int,
) -> tuple[HardState, tuple[Entry, ...]]:
    """
    Make entries of the changes, and a hard state by which all of the log is committed.

    :param requests: appended after the changes.
    :param term: the newest one known here; a new one is begun, in which this member is the
        only one to have entries, unless the others go on.
    """
    entries = committed_changes(changes, term=term + 1, after_index=last_index)
    entries += tuple(
        Entry(index, term + 1, EntryKind.NORMAL, encode_request(request))
        for index, request in enumerate(requests, last_index + len(entries) + 1)
    )
    commit = last_index + len(entries)
    return HardState(term=term + 1, vote=member_id, commit=commit), entries


def committed_removals(
    entries: Iterable[Entry], *, commit: int
) -> tuple[tuple[int, int], ...]:
    """Find index and member of each committed removal in the log that was read."""
    found = []
    for index, _, kind, data in entries:
        if kind is EntryKind.CHANGE and index <= commit:
            change = decode_change(data)
            if change.kind is ChangeKind.REMOVE:
                found.append((index, change.member_id))
    return tuple(found)
