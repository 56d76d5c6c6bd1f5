"""The findings of ``kvctl check`` on the page."""

from types import SimpleNamespace

from kvd.frontend.ui.findings import run_cluster_checks
from kvd.store.membership.members import MemberRecord
from tests.frontend.ui.reports import report


def test_expiring_certificate_of_a_member_produces_a_health_finding():
    expiring = {("kvd_certificate_days_left", (("file", "peer.pem"),)): 12.0}
    cluster = SimpleNamespace(
        records=[MemberRecord(item, f"m{item}", (), ()) for item in (1, 2, 3)],
        reports={1: report(), 2: report(), 3: report(metrics=expiring)},
        declined=frozenset(),
        has_lost_majority=False,
    )
    (found,) = run_cluster_checks(cluster, cluster_id=0xC)
    assert found.message == "m3: peer.pem expires in 12 days"
