"""
Keeps a member unready while its configured peers serve another cluster.

Volumes outlive their cluster. Suppose that a cluster of three is uninstalled, and that
a new cluster of one is installed on a new volume. When it grows to three, the second
and third process find the old volumes, which are a quorum of the old cluster. Each of
the two clusters is healthy by itself, but a load balancer in front of all three members
would serve two stores.

A starting member therefore surveys its configured peers once it has a leader. A member
that has a leader and has passed this check is *in service*. The invariant is that no
member stays in service once it has seen a peer in service for another cluster. In the
example, the second and third process see the first, and stay unready. Nothing but
readiness changes, because only the operator knows which data to keep.

* A peer that does not respond delays the decision by only one timeout, or the loss of
  one member would keep the others unready. The surveys continue until every configured
  peer has responded as a member of this cluster, so the check can still fail later.
* In its first survey, a member also yields to a leader that has not decided yet. Two
  clusters that start at the same moment can therefore both stay unready.
* A peer that this cluster has removed may only have been suspended, and still believe
  in its leader. It counts as a rival only once it has been in service for longer than
  that belief can last. Meanwhile, a member that is ready stays so, and one that is
  starting waits.
* A peer that has already failed the check makes nobody yield. The members of the
  cluster that is serving can therefore restart beside it.
* The check passes again only when the rival has joined this cluster. Neither its
  silence nor its absence from DNS is enough, or each of its restarts would send the
  clients to the other store. For the same reason, the rivals are stored on disk.
* Only configured peers with the shared key count, so a stranger has no influence.
"""

import json
from functools import partial
from typing import Final

import attrs
from twisted.internet.task import deferLater

from kvd.base.atomic_file import replace_file
from kvd.base.class_logger import ClassLogger
from kvd.base.disk import Disk
from kvd.errors import PeerError
from kvd.features.autopilot.member import RunningMember
from kvd.features.autopilot.survey import PeerSurveyor, Standing, StatusReport

RECHECK_SECONDS: Final = 2.0
"""The pause between two surveys of the peers that are not known to be members."""

# A leader without a quorum steps down within two election timeouts, and a follower
# forgets it within two more.
_STALE_ELECTIONS: Final = 5

NOT_CHECKED: Final = "this member has not checked yet that its peers are in its cluster"

RIVALS_FILE: Final = "member/rivals"
"""The file in the data directory that maps each rival's peer URL to its name."""


def _read_rivals(disk: Disk, path: str) -> dict[str, str]:
    if not disk.exists(path):
        return {}
    return dict(json.loads(disk.read(path, 0, disk.size(path))))


def _write_rivals(disk: Disk, path: str, rivals: dict[str, str]) -> None:
    if rivals:
        replace_file(disk, path, json.dumps(rivals).encode())
    else:
        disk.remove(path)


@attrs.define(eq=False)
class SingleClusterCheck:
    """
    The ``single_cluster`` check of ``/readyz``.

    :param path: the path of :data:`RIVALS_FILE`.
    """

    _log = ClassLogger()

    _member: RunningMember
    _surveyor: PeerSurveyor
    _disk: Disk
    _path: str
    _has_surveyed: bool = attrs.field(default=False, init=False)
    # The peer URLs at which a member of this cluster has responded.
    _confirmed: set[str] = attrs.field(factory=set, init=False)
    # The names of the peers that were in service for another cluster, by peer URL.
    _rivals: dict[str, str] = attrs.field(factory=dict, init=False)
    # The removed members that are not rivals yet, by peer URL, with the time since
    # which each has been in service in every survey.
    _suspects: dict[str, float] = attrs.field(factory=dict, init=False)

    @property
    def standing(self) -> Standing:
        """The result of the check, as this member reports it to its peers."""
        if self._rivals or (self._suspects and not self._has_surveyed):
            return Standing.HELD_BACK
        if self._has_surveyed and self._member.node.leader_id:
            return Standing.IN_SERVICE
        return Standing.UNDECIDED

    def describe_problem(self) -> str:
        """Return why the check fails, or "" if it passes."""
        if not self._rivals:
            return "" if self._has_surveyed else NOT_CHECKED
        names = ", ".join(sorted(set(self._rivals.values())))
        return (
            f"this member's data belongs to another cluster than that of {names}. "
            "Choose the cluster to keep, and give each member of the other one an "
            "empty data directory. If the other one is gone for good, delete "
            f"{self._path} and restart this member "
            "(docs/operations/autopilot-recovery.rst, Data of two clusters)"
        )

    async def run(self) -> None:
        """Survey the configured peers until all are members of this cluster."""
        await self._load_rivals()
        # Of two clusters that start together, the later one then sees the other.
        await self._member.node.when_ready()
        while True:
            before = dict(self._rivals)
            is_complete = await self._survey()
            if not self._suspects:
                self._has_surveyed = True
            if self._rivals != before:
                self._log_result()
                await self._save_rivals()
            if is_complete:
                return
            await deferLater(self._member.clock, RECHECK_SECONDS)

    async def _survey(self) -> bool:
        """Survey the unconfirmed peers once, and return whether none is left."""
        started = self._member.clock.seconds()
        try:
            responses = await self._surveyor.query_configured_peers(self._confirmed)
        except PeerError:
            self._suspects = {}
            return False
        earlier, self._suspects = self._suspects, {}
        stale_seconds = (
            _STALE_ELECTIONS * self._member.settings.election_timeout_seconds
        )
        for url, report in responses.items():
            if isinstance(report, str):
                continue
            if self._is_in_this_cluster(report):
                self._confirm(url, report.record.name)
            elif self._takes_precedence(report):
                since = earlier.get(url, self._member.clock.seconds())
                if self._was_removed(report) and started - since < stale_seconds:
                    self._suspects[url] = since
                else:
                    self._rivals[url] = report.record.name
        return responses.keys() <= self._confirmed and not self._rivals

    def _confirm(self, url: str, name: str) -> None:
        """Record a member of this cluster, which may have replaced a rival."""
        self._confirmed.add(url)
        self._rivals = {
            rival_url: rival_name
            for rival_url, rival_name in self._rivals.items()
            if rival_url != url and rival_name != name
        }

    def _is_in_this_cluster(self, peer: StatusReport) -> bool:
        # force-new-cluster keeps the cluster ID, and removes all other members.
        return (
            peer.cluster_id == self._member.identity.cluster_id
            and not peer.has_removed_caller
            and not self._was_removed(peer)
        )

    def _was_removed(self, peer: StatusReport) -> bool:
        return (
            peer.cluster_id == self._member.identity.cluster_id
            and peer.record.member_id in self._member.cluster.removed
        )

    def _takes_precedence(self, peer: StatusReport) -> bool:
        """Return whether this member must yield to a peer of another cluster."""
        if peer.standing is Standing.UNDECIDED:
            # That leader may be about to enter service.
            return peer.is_leader and not self._has_surveyed
        return peer.standing is Standing.IN_SERVICE

    def _log_result(self) -> None:
        if problem := self.describe_problem():
            self._log.error("this member is not ready: {problem}", problem=problem)
        else:
            self._log.info("autopilot: no peer serves another cluster any more")

    # The surveys work without the file, so its errors must not stop the member.

    async def _load_rivals(self) -> None:
        read = partial(_read_rivals, self._disk, self._path)
        try:
            self._rivals = await self._member.storage.submit(read)
        except (OSError, TypeError, ValueError) as error:
            self._log.warn("ignoring {path}: {error}", path=self._path, error=error)
        if self._rivals:
            self._log_result()

    async def _save_rivals(self) -> None:
        write = partial(_write_rivals, self._disk, self._path, dict(self._rivals))
        try:
            await self._member.storage.submit(write)
        except OSError as error:
            self._log.warn("cannot save {path}: {error}", path=self._path, error=error)
