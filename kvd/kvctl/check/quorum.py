"""Checks the members: quorum, leader, lag, disk space, versions and states."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from kvd.kvctl.check.findings import Finding, ok, problem, warning
from kvd.kvctl.member_figures import Observation, in_bytes, lag_of

LAG_ENTRIES_MAX: Final = 5_000  # what a leader keeps for followers behind a snapshot
NOT_REACHED: Final = (
    "look whether it runs and whether its client URLs lead to it from here"
)
"""The advice for a member that does not answer."""


def check_quorum(seen: Sequence[Observation]) -> Iterator[Finding]:
    """
    Check the members of one cluster.

    :param seen: a look at each that the cluster's list has, the unreachable ones too.
    """
    voters = [each for each in seen if not _is_learner(each)]
    # A member that answers without saying whether it is a learner is an etcd without learners.
    sure = all(each.answers or _is_learner(each) is False for each in voters)
    yield from _majority(voters, sure=sure)
    yield from _each_member(seen)
    yield from _store(seen)
    yield from _leader([each for each in seen if each.answers])
    if sure:
        yield from check_size(len(voters))
    yield from _one_cluster(seen)
    yield from _states(seen, len(voters))
    yield from _users(seen)


def _users(seen: Sequence[Observation]) -> Iterator[Finding]:
    """Report that only one API has users, whose root alone writes in the other."""
    for each in seen:
        on = each.labelled("kvd_authentication", "api")
        if set(on.values()) == {0, 1}:
            alone, other = sorted(on, key=lambda api: -on[api])
            yield warning(
                "users",
                f"only the {alone} API has users: their root alone writes by the {other} API",
                _ADVICE[other],
            )
            return


_ADVICE: Final = {
    "v2": "make users there, too (kvctl --username root user add root), or switch it off "
    "(enable-v2: false)",
    "v3": "make users there, too (ETCDCTL_API=3 etcdctl --user root user add root)",
}


def _is_learner(each: Observation) -> bool | None:
    """True for a learner, by its own metric or another member's list; None if none tells."""
    own = each.metric("etcd_server_is_learner")
    return each.member.learner if own is None else bool(own)


def _majority(voters: Sequence[Observation], *, sure: bool) -> Iterator[Finding]:
    """:param sure: False if some that are silent may be learners."""
    quorum = len(voters) // 2 + 1
    well = [each for each in voters if each.answers and each.healthy is not False]
    members = "voting members" if sure else "members"
    if_all = "" if sure else ", if all of them vote"
    told = f"{len(well)} of {len(voters)} {members} answer and are healthy"
    if len(well) < quorum:
        yield problem(
            "quorum",
            f"{told}, {quorum} are needed{if_all}",
            "start the members that are missing; without them nothing is written. Only "
            "if their disks are lost for good: start the member that knows most, on its "
            "own data folder, with --force-new-cluster. That keeps the newest writes, a "
            "backup does not (docs/recovery.rst, A lost majority)",
        )
    elif len(well) < len(voters):
        left = len(well) - quorum
        more = f"{left} more may fail" if left else "not one more may fail"
        yield warning(
            "quorum",
            f"{told}; {more}{if_all}",
            "bring the missing ones back; replace one only if its data is lost "
            "(docs/clusters.rst, Replacing a dead member)",
        )
    else:
        yield ok("quorum", told)


def _each_member(seen: Sequence[Observation]) -> Iterator[Finding]:
    for each in seen:
        name = each.member.shown
        if not each.member.started:
            votes = _is_learner(each) is False
            counts = ", and counts for the quorum all the same" if votes else ""
            yield warning(
                "members",
                f"{name} was added and has never been started{counts} "
                f"({', '.join(each.member.peer_urls)})",
                "start it with initial-cluster-state existing, or remove it",
            )
        elif not each.answers:
            yield warning(
                "members",
                f"{name} cannot be asked: {each.trouble}",
                NOT_REACHED,
            )
        elif each.healthy is False:
            yield problem(
                "members",
                f"{name} says that it is not healthy"
                + ("" if each.leader else ", it knows no leader"),
                "look into its log, and whether its peers can be reached from it",
            )
        elif each.trouble:
            yield warning(
                "members", f"{name} does not tell all: {each.trouble}", _NO_DETAIL
            )
        if each.answers:
            yield from _condition(each, seen)


def _store(seen: Sequence[Observation]) -> Iterator[Finding]:
    """Check for the alarm that all members share; a full disk raises it, too."""
    if any(each.store_is_full and not each.metric("kvd_out_of_space") for each in seen):
        yield problem(
            "space",
            "the v3 API takes no puts: its store has reached quota-backend-bytes",
            "compact its history with etcdctl compact, after deleting keys if need be; "
            "then etcdctl alarm disarm",
        )


_NO_DETAIL: Final = "what it did not tell could not be checked"


def _condition(each: Observation, seen: Sequence[Observation]) -> Iterator[Finding]:
    name = each.member.shown
    lag = lag_of(each, seen)
    if lag is not None and lag > LAG_ENTRIES_MAX:
        yield warning(
            "members",
            f"{name} is {lag} log entries behind",
            "it needs a snapshot to catch up; look at its disk and its network",
        )
    if each.metric("kvd_out_of_space"):
        yield problem(
            "space",
            f"{name} refuses writes, its disk is full",
            "make room on its disk; it goes on by itself",
        )
        return
    if each.metric("kvd_snapshot_lacks_room"):
        yield problem(
            "space",
            f"{name} has no room for a snapshot, which it may need to follow the leader",
            "make room on its disk; it is tried again within minutes",
        )
    free = each.metric("kvd_disk_free_bytes")
    floor = each.metric("kvd_disk_floor_bytes")
    if free is not None and floor is not None and free < 4 * floor:
        yield warning(
            "space",
            f"{name} has {in_bytes(free)} left on its disk, and refuses writes below "
            f"{in_bytes(floor)}",
            "make room on its disk",
        )


def _leader(answering: Sequence[Observation]) -> Iterator[Finding]:
    told = {each.leader for each in answering if each.leader is not None}
    names = {each.member.member_id: each.member.shown for each in answering}
    if not told:
        return
    if told == {""}:
        yield problem(
            "leader",
            "no member knows a leader",
            "wait for an election; if it goes on, the members do not reach each other",
        )
    elif len(told) > 1:
        views = ", ".join(
            f"{each.member.shown}: {names.get(each.leader, each.leader) or 'no member'}"
            for each in answering
            if each.leader is not None
        )
        yield warning(
            "leader",
            f"members take different ones for the leader ({views})",
            "check again: during an election that is so; if it stays, some members do "
            "not reach the others",
        )
    else:
        (leader,) = told
        terms = sorted({each.term for each in answering if each.term is not None})
        of_term = f" in term {terms[-1]}" if terms else ""
        yield ok("leader", f"{names.get(leader, leader)} leads{of_term}")


def check_size(voters: int) -> Iterator[Finding]:
    """Check the number of voting members."""
    if voters == 1:
        yield warning(
            "size",
            "one voting member: if it fails, nothing is served",
            "three members go on when one of them fails",
        )
    elif voters and voters % 2 == 0:
        yield warning(
            "size",
            f"{voters} voting members survive no more failures than {voters - 1}",
            "add one, or remove one",
        )


def _one_cluster(seen: Sequence[Observation]) -> Iterator[Finding]:
    clusters = sorted({each.cluster_id for each in seen if each.cluster_id})
    if len(clusters) > 1:
        yield problem(
            "cluster",
            f"the endpoints belong to different clusters: {', '.join(clusters)}",
            "give endpoints of one cluster",
        )
    versions = sorted({each.version for each in seen if each.version})
    own = sorted({each.own_version for each in seen if each.own_version})
    if len(versions) == 1:
        of_kvd = f" (kvd {', '.join(own)})" if own else ""
        yield ok("version", f"members serve as etcd {versions[0]}{of_kvd}")
    for what, different in (("", versions), ("kvd ", own)):
        if len(different) > 1:
            told = f"members run {what}{' and '.join(different)}"
            yield warning("version", told, "bring all members to one version")


def _states(seen: Sequence[Observation], voters: int) -> Iterator[Finding]:
    """Report the members' own comparison of their states."""
    names = {each.member.member_id: each.member.shown for each in seen}
    odd: Counter[str] = Counter()
    for each in seen:
        for member_id, differs in each.labelled("kvd_state_differs", "To").items():
            if differs:
                odd[member_id] += 1
    wrong = [names.get(id_, id_) for id_ in odd if odd[id_] > voters // 2]
    if wrong:
        yield problem(
            "state",
            f"{' and '.join(sorted(wrong))} had another state than the majority",
            "nothing is lost, the others have everything: set its data-dir aside, and "
            "replace it (docs/recovery.rst, A wrong state)",
        )
    elif odd:
        both = sorted(names.get(id_, id_) for id_ in odd)
        yield problem(
            "state",
            f"members have different states ({', '.join(both)}), and no majority says "
            "which one is right",
            "export the keys of each, compare them, and replace the one that is wrong "
            "(docs/recovery.rst, A wrong state)",
        )
