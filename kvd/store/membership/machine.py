"""
The cluster machine: the replicated list of members, with the cluster's version and
feature level.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

import attrs

from kvd.errors import RequestError, StorageError, UpgradeRequired
from kvd.raft.messages import ChangeKind, ConfigChange
from kvd.store.membership import codec
from kvd.store.membership.feature_level import FIRST, NEWEST
from kvd.store.membership.members import MemberRecord, RejectedChange, RejectionReason
from kvd.store.state_machine import (
    InternalWrite,
    InternalWriterMachine,
    RestoreSteps,
    Section,
)

FORMER_MAX = 100
"""Maximum number of removed members whose names are remembered."""

_VERSION = 1
_CHUNK_BYTES = 32 << 10


class ClusterMachine(InternalWriterMachine):
    """
    The state machine of the cluster's members, former members, version and feature
    level.

    Membership changes come through :meth:`change`, from the log's CHANGE entries; what
    members say of themselves comes through :meth:`apply`. What etcd writes into its
    store on such an occasion is left for the applier in :meth:`take_writes`.

    :ivar removed: ids of former members, which never become members again.
    :ivar former: the last of them that this process has seen go, by their ids.
    :ivar version: version of the cluster, empty until it is decided.
    :ivar feature_level: level that decides what may stand in the log and in snapshots; it never
        falls.
    :param feature_level_max: the highest feature level that this member can apply. It decides
        when the member has to stop, with :class:`UpgradeRequired`, and nothing else.
    """

    name = "cluster"
    required = True
    since_feature_level = FIRST

    def __init__(self, *, feature_level_max: int = NEWEST) -> None:
        super().__init__()
        self.feature_level_max = feature_level_max
        self._members: dict[int, MemberRecord] = {}
        self.removed: frozenset[int] = frozenset()
        self.former: dict[int, MemberRecord] = {}
        self.version = ""
        self.feature_level = FIRST

    # -- reading --

    def members(self) -> tuple[MemberRecord, ...]:
        """The members, ascending by id."""
        return tuple(self._members[id_] for id_ in sorted(self._members))

    def member(self, member_id: int) -> MemberRecord | None:
        return self._members.get(member_id)

    def stays_learner(self, member_id: int) -> bool:
        """True if there is such a member, and it is to stay a learner."""
        record = self._members.get(member_id)
        return record is not None and record.stays_learner

    @property
    def supported_feature_level(self) -> int:
        """
        The highest level that all members can apply; if it is above the present one,
        that is to be raised.
        """
        levels = [record.feature_level for record in self._members.values()]
        return max(self.feature_level, min(levels, default=FIRST))

    def can_vote(self, learner: MemberRecord) -> bool:
        """
        True if a learner may be given a vote, as far as its record says.

        Its client URLs must be known: they say that it has run, and keep it from coming
        back with an empty disk under the same id, with its votes forgotten. And its
        release must not be too old for the feature level: it could not apply the log.
        """
        return bool(learner.client_urls) and (
            learner.feature_level >= self.feature_level
        )

    # -- the log --

    def change(self, change: ConfigChange) -> MemberRecord | RejectedChange:
        """
        Carry out a membership change, or return the reason why not.

        :returns: the member as it is now; a removed one as it was.
        """
        # etcd reads both lists in its store, which its counters show.
        gone = InternalWrite("get", "/0/removed_members", "", ok=bool(self.removed))
        self._writes += [InternalWrite("get", "/0/members", ""), gone]
        id_ = change.member_id
        if id_ in self.removed:
            return RejectedChange(RejectionReason.REMOVED, id_)
        if change.kind is ChangeKind.REMOVE:
            return self._remove(id_)
        old = self._members.get(id_)
        if old is not None and old.learner and change.kind is ChangeKind.ADD_VOTER:
            # No write to etcd's store: v2 clients have seen it as a member all the time.
            promoted = attrs.evolve(old, learner=False, stays_learner=False)
            self._members[id_] = promoted
            return promoted
        try:
            record = codec.decode_record(change.context)
        except RequestError:
            return RejectedChange(RejectionReason.UNDECODABLE, id_)
        if record.member_id != id_ or not record.peer_urls:
            return RejectedChange(RejectionReason.UNDECODABLE, id_)
        if change.kind is ChangeKind.UPDATE:
            if old is None:
                return RejectedChange(RejectionReason.NOT_FOUND, id_)
            record = attrs.evolve(old, peer_urls=record.peer_urls)
        elif old is not None:
            return RejectedChange(RejectionReason.ID_EXISTS, id_)
        else:
            learner = change.kind is ChangeKind.ADD_LEARNER
            record = attrs.evolve(record, learner=learner)
        others = [other for other in self._members.values() if other is not old]
        taken = {url for other in others for url in other.peer_urls}
        if not taken.isdisjoint(record.peer_urls):
            return RejectedChange(RejectionReason.PEER_URL_EXISTS, id_)
        if record.stays_learner and any(other.stays_learner for other in others):
            return RejectedChange(RejectionReason.TOO_MANY_LEARNERS, id_)
        return self._store_member(record, "create" if old is None else "update")

    def _store_member(self, record: MemberRecord, action: str) -> MemberRecord:
        self._members[record.member_id] = record
        attributes = {"peerURLs": list(record.peer_urls)}
        key = f"{_member_key(record.member_id)}/raftAttributes"
        self._writes.append(InternalWrite(action, key, json.dumps(attributes)))
        return record

    def _remove(self, member_id: int) -> MemberRecord | RejectedChange:
        old = self._members.get(member_id)
        if old is None:
            return RejectedChange(RejectionReason.NOT_FOUND, member_id)
        voters = {id_ for id_, other in self._members.items() if not other.learner}
        if voters == {member_id}:
            return RejectedChange(RejectionReason.LAST_VOTER, member_id)
        del self._members[member_id]
        self.removed |= {member_id}
        self.former[member_id] = old
        if len(self.former) > FORMER_MAX:
            del self.former[next(iter(self.former))]
        gone = f"/0/removed_members/{member_id:x}"
        self._writes.append(InternalWrite("delete", _member_key(member_id), ""))
        self._writes.append(InternalWrite("create", gone, ""))
        return old

    def apply(self, *, index: int, time_ns: int, body: bytes) -> object:
        """
        Apply a request.

        :returns: for a publish the MemberRecord, or why not (RejectedChange); for a
            version or a feature level the one that holds now; a RequestError for
            anything else.
        :raises UpgradeRequired: the feature level rises to one that is too high for this
            member; nothing was changed.
        """
        del index, time_ns
        try:
            match codec.load(body):
                case {"publish": document}:
                    return self._publish(codec.record_from_json(document))
                case {"version": str(version)}:
                    return self._raise_version(version)
                case {"level": int(level)}:
                    return self._raise_feature_level(level)
        except RequestError as error:
            return error
        return RequestError(300, "undecodable cluster request")

    def _publish(self, published: MemberRecord) -> MemberRecord | RejectedChange:
        id_ = published.member_id
        old = self._members.get(id_)
        if old is None:
            removed = id_ in self.removed
            return RejectedChange(
                RejectionReason.REMOVED if removed else RejectionReason.NOT_FOUND, id_
            )
        record = attrs.evolve(
            old,
            name=published.name,
            client_urls=published.client_urls,
            directory_id=published.directory_id,
            feature_level=published.feature_level,
        )
        self._members[id_] = record
        attributes = {"name": record.name, "clientURLs": list(record.client_urls)}
        self._writes.append(
            InternalWrite(
                "set", f"{_member_key(id_)}/attributes", json.dumps(attributes)
            )
        )
        return record

    def _raise_version(self, version: str) -> str | RequestError:
        """
        Raise the version, which never falls; the present one again changes nothing.
        """
        number = version_number(version)
        if number is None:
            return RequestError(300, f"invalid cluster version: {version}")
        now = version_number(self.version)
        if now is None or number > now:
            self.version = version
            self._writes.append(InternalWrite("set", "/0/version", version))
        return self.version

    def _raise_feature_level(self, level: int) -> int:
        """
        Raise the level if all members can apply it by the log up to *here*, whatever the
        proposer saw.

        etcd has no feature level, so this is no write to its store, and costs no index.
        """
        if self.feature_level < level <= self.supported_feature_level:
            self._check_feature_level(level)
            self.feature_level = level
        return self.feature_level

    def _check_feature_level(self, level: int) -> None:
        if level > self.feature_level_max:
            raise UpgradeRequired(needed=level, known=self.feature_level_max)

    # -- snapshots --

    def snapshot(self) -> Section:
        data = codec.dump(
            {
                "members": [codec.record_as_json(record) for record in self.members()],
                "removed": [f"{id_:x}" for id_ in sorted(self.removed)],
                "version": self.version,
            }
            | codec.level_as_json(self.feature_level)
        )
        chunks = (
            data[at : at + _CHUNK_BYTES] for at in range(0, len(data), _CHUNK_BYTES)
        )
        return Section(self.name, _VERSION, chunks)

    def prepare_restore(self, *, version: int, chunks: Iterable[bytes]) -> RestoreSteps:
        """
        Read a snapshot of the cluster machine.

        :raises UpgradeRequired: of a cluster whose feature level is too high for us.
        """
        yield
        if version != _VERSION:
            raise StorageError(
                f"the snapshot's cluster section has unknown version {version}"
            )
        try:
            match codec.load(b"".join(chunks)):
                case {
                    "members": list(members),
                    "removed": list(removed),
                    "version": str(decided),
                    **others,
                }:
                    feature_level = codec.level_from_json(others.get("level"))
                    self._check_feature_level(feature_level)
                    records = [codec.record_from_json(document) for document in members]
                    gone = frozenset(int(id_, 16) for id_ in removed)
                case _:
                    raise StorageError("the snapshot's cluster section is corrupt")
        except (RequestError, ValueError, TypeError):
            raise StorageError("the snapshot's cluster section is corrupt") from None

        def replace() -> None:
            self._members = {record.member_id: record for record in records}
            self.removed = gone
            self.version = decided
            self.feature_level = feature_level
            self._writes.clear()

        return replace


def _member_key(member_id: int) -> str:
    return f"/0/members/{member_id:x}"


def version_number(version: str) -> tuple[int, ...] | None:
    """Convert ``3.4.0`` to a form that compares; None for anything else."""
    parts = version.split(".")
    if len(parts) == 3 and all(
        part.isascii() and part.isdigit() and len(part) < 10 for part in parts
    ):
        return tuple(int(part) for part in parts)
    return None
