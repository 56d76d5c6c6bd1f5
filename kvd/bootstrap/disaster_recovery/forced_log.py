"""
Builds the Raft log entries with which ``force-new-cluster`` removes other members.

The membership changes are appended after the existing entries, so log indexes keep
increasing and every later start replays to the same state. They are marked as committed
without a vote, because no other voter remains.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

import attrs

from kvd.bootstrap.identity import membership_change_entries
from kvd.errors import RequestError, StorageError, invariant
from kvd.raft.codec import decode_config_change
from kvd.raft.messages import (
    MARK_BYTES,
    ConfigChange,
    ConfigChangeKind,
    Entry,
    EntryKind,
    HardState,
)
from kvd.replica.apply import revision_bump
from kvd.replica.apply.request import (
    NO_REQUEST,
    EntryRequest,
    decode_request,
    encode_request,
    split_request_id_from_change,
)
from kvd.replica.apply.sections import SectionReader
from kvd.store.membership.codec import (
    decode_record,
    encode_feature_level_request,
    encode_publish_request,
    encode_record,
)
from kvd.store.membership.feature_level import REVISION_BUMP
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from kvd.store.state_machine import run_to_completion


def restore_membership(cluster: ClusterMachine, content: bytes) -> bool:
    """
    Restore the cluster membership from a prefix of a snapshot's content.

    The membership is normally the first section. Other sections are skipped.

    :return: False if the prefix is too short to contain the membership.
    """
    try:
        for section in SectionReader([content]).sections():
            if section.name == cluster.name:
                run_to_completion(
                    cluster.prepare_restore(
                        version=section.version, chunks=section.chunks
                    )
                )()
                return True
            for _ in section.chunks:
                pass
    except StorageError:
        return False
    return False


def replay_membership(cluster: ClusterMachine, entries: Iterable[Entry]) -> None:
    """Apply only the log entries that affect the cluster state machine."""
    for index, _, kind, data in entries:
        if kind is EntryKind.CHANGE:
            _, change = split_request_id_from_change(decode_config_change(data))
            cluster.change(change)
        elif kind is EntryKind.NORMAL:
            try:
                request = decode_request(data)
            except RequestError:
                continue  # Skip a malformed request, as a running member does.
            if request.machine == cluster.name:
                cluster.apply(index=index, time_ns=request.time_ns, body=request.body)


def changes_to_single_member(
    cluster: ClusterMachine, own: MemberRecord
) -> tuple[ConfigChange, ...]:
    """
    Return the membership changes that leave this member as the only one.

    The result is empty if it already is the only member.

    :param cluster: the membership at the end of the log. The changes are applied to it.
    :param own: the record to add for this member if the cluster does not list it.
    """
    own_id = own.member_id
    invariant(own_id not in cluster.removed, "a removed member cannot be added again")
    changes: list[ConfigChange] = []

    def apply_change(kind: ConfigChangeKind, record: MemberRecord) -> None:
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
        apply_change(ConfigChangeKind.ADD_VOTER, known)
    for record in cluster.members():
        if record.member_id not in {own_id, last.member_id if last else own_id}:
            apply_change(ConfigChangeKind.REMOVE, record)
    if last is not None:
        if not set(last.peer_urls).isdisjoint(own.peer_urls):
            # Peer URLs must be unique at all times, so first move the other member to a
            # placeholder URL.
            placeholder_url = f"http://{last.member_id:x}.invalid:2380"
            apply_change(
                ConfigChangeKind.UPDATE,
                attrs.evolve(last, peer_urls=(placeholder_url,)),
            )
        apply_change(ConfigChangeKind.ADD_VOTER, own)
        apply_change(ConfigChangeKind.REMOVE, last)
    elif known is None:
        apply_change(ConfigChangeKind.ADD_VOTER, own)
    return tuple(changes)


def _voter_to_remove_last(
    cluster: ClusterMachine, own: MemberRecord
) -> MemberRecord | None:
    """
    Choose which old voter to remove last, after this member has been added.

    A cluster must have a voter at all times. Prefer one that shares no peer URL with
    this member. Return None if this member is already in the cluster.
    """
    if cluster.member(own.member_id) is not None:
        return None
    voters = [record for record in cluster.members() if not record.learner]
    wanted = set(own.peer_urls)
    return min(
        voters, key=lambda voter: not wanted.isdisjoint(voter.peer_urls), default=None
    )


def revision_bump_requests(
    cluster: ClusterMachine, bodies: Sequence[bytes], time_ns: int
) -> list[EntryRequest]:
    """
    Return the Raft requests that bump the revisions of a single-member cluster.

    Data at a low feature level first needs a higher one. The
    requests therefore also publish that level for the only member and raise the cluster
    to it, as the member would do after starting.
    """
    requests = []
    if cluster.feature_level < REVISION_BUMP:
        (own,) = cluster.members()
        publish = encode_publish_request(
            own.member_id, own.name, own.client_urls, own.directory_id, REVISION_BUMP
        )
        requests += [
            EntryRequest(cluster.name, NO_REQUEST, time_ns, publish),
            EntryRequest(
                cluster.name,
                NO_REQUEST,
                time_ns,
                encode_feature_level_request(REVISION_BUMP),
            ),
        ]
    return requests + [
        EntryRequest(revision_bump.NAME, NO_REQUEST, time_ns, body) for body in bodies
    ]


def build_committed_entries(
    changes: Sequence[ConfigChange],
    requests: Sequence[EntryRequest] = (),
    *,
    last_index: int,
    member_id: int,
    term: int,
    time_ns: int,
) -> tuple[HardState, tuple[Entry, ...]]:
    """
    Return the entries to append to the Raft log, and a hard state that commits them.

    :param requests: appended after the membership changes.
    :param term: the latest term known to this member. The entries use the next term, in
        which no other member has entries unless the old cluster keeps running.
    :param time_ns: the wall clock, which makes the mark of these entries unique.
    """
    entries: tuple[Entry, ...] = ()
    if changes or requests:
        # The history forks here, so it gets a mark, as at an election. A member that
        # has committed even one more entry of the old history then keeps its data.
        mark = time_ns.to_bytes(MARK_BYTES, "big")
        entries = (Entry(last_index + 1, term + 1, EntryKind.NOOP, mark),)
    entries += membership_change_entries(
        changes, term=term + 1, after_index=last_index + len(entries)
    )
    entries += tuple(
        Entry(index, term + 1, EntryKind.NORMAL, encode_request(request))
        for index, request in enumerate(requests, last_index + len(entries) + 1)
    )
    commit = last_index + len(entries)
    return HardState(term=term + 1, vote=member_id, commit=commit), entries


def committed_removals(
    entries: Iterable[Entry], *, commit: int
) -> tuple[tuple[int, int], ...]:
    """Return the log index and member ID of each committed member removal."""
    removals = _committed_changes(entries, ConfigChangeKind.REMOVE, commit)
    return tuple((index, change.member_id) for index, change in removals)


def committed_url_updates(
    entries: Iterable[Entry], *, commit: int
) -> tuple[tuple[int, MemberRecord], ...]:
    """Return the log index and the new record of each committed ``member update``."""
    found = []
    for index, change in _committed_changes(entries, ConfigChangeKind.UPDATE, commit):
        _, update = split_request_id_from_change(change)
        with suppress(RequestError):  # Applying it has no effect either.
            found.append((index, decode_record(update.context)))
    return tuple(found)


def _committed_changes(
    entries: Iterable[Entry], wanted: ConfigChangeKind, commit: int
) -> Iterator[tuple[int, ConfigChange]]:
    for index, _, kind, data in entries:
        if kind is EntryKind.CHANGE and index <= commit:
            change = decode_config_change(data)
            if change.kind is wanted:
                yield index, change
