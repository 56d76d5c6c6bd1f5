"""Runs the checks of ``kvctl check`` on the members' status reports, for the web UI."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from kvd.frontend.checks.backup import check_backup
from kvd.frontend.checks.certificate_expiry import check_reported_certificates
from kvd.frontend.checks.disk import check_members_disks
from kvd.frontend.checks.findings import Finding, Level, problem, warning
from kvd.frontend.checks.member import Member
from kvd.frontend.checks.observations import Observation, unreachable_observation
from kvd.frontend.checks.quorum import NOT_REACHED, check_quorum
from kvd.frontend.ui.overview import ClusterOverview
from kvd.store.membership.members import MemberRecord


def run_cluster_checks(cluster: ClusterOverview, *, cluster_id: int) -> list[Finding]:
    """Run the cluster checks, and return the problems followed by the warnings."""
    observations = [
        _observation_from_report(cluster, item, cluster_id=cluster_id)
        for item in cluster.records
    ]
    found = [
        item
        for item in _run_checks(observations)
        # Omit findings about unreachable members, which the health summary already
        # covers. Their advice is about client URLs, but the web UI reaches members
        # through their peer URLs.
        if item.level is not Level.OK and item.advice != NOT_REACHED
    ]
    if cluster.has_lost_majority:
        found = [
            *_quorum_loss_advice(cluster),
            *(e for e in found if e.about not in _QUORUM_LOSS_SYMPTOMS),
        ]
    return sorted(found, key=lambda item: item.level is not Level.PROBLEM)


_QUORUM_LOSS_SYMPTOMS: Final = frozenset({"quorum", "leader", "members"})
"""Health check topics whose failures merely follow from a loss of quorum."""


def _quorum_loss_advice(cluster: ClusterOverview) -> Iterator[Finding]:
    """Yield recovery advice for a lost quorum, naming the last leader if it is down."""
    leader = cluster.last_leader_if_unreachable()
    if leader is not None:
        yield problem(
            "quorum",
            f"check {leader} first",
            "it was the last leader, so it has every acknowledged write. Check that "
            "its machine is running, and look for an error at the end of its log",
        )
    yield warning(
        "quorum",
        "if the missing members' data is permanently lost",
        "do not start them with empty data directories. Follow the "
        "--force-new-cluster procedure "
        "(docs/operations/disaster-recovery.rst, Majority failure)",
    )


def _run_checks(observations: Sequence[Observation]) -> Iterator[Finding]:
    yield from check_quorum(observations)
    yield from check_members_disks(observations)
    yield from check_backup(observations)
    yield from check_reported_certificates(observations)


def _observation_from_report(
    cluster: ClusterOverview, record: MemberRecord, *, cluster_id: int
) -> Observation:
    """
    Convert a member's status report to the ``Observation`` that health checks take.
    """
    member = Member(
        f"{record.member_id:x}",
        record.name,
        record.peer_urls,
        record.client_urls,
        record.learner,
    )
    if record.member_id in cluster.declined:
        why = "its kvd version is too old for this web UI"
        return Observation(
            member=member, at_seconds=0.0, endpoint=member.display_name, problem=why
        )
    report = cluster.reports.get(record.member_id)
    if report is None:
        return unreachable_observation(member, (), at_seconds=0.0)
    return Observation(
        member=member,
        at_seconds=report.now / 1000,
        endpoint=member.display_name,
        healthy=report.healthy,
        store_is_full=report.store_is_full,
        state=report.role,
        leader=f"{report.leader:x}" if report.leader else "",
        term=report.term,
        commit=report.commit,
        applied=report.applied,
        version=report.version,
        own_version=report.release,
        cluster_id=f"{cluster_id:x}",
        metrics=report.metrics,
    )
