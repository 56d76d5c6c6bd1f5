"""The ``avoid-leadership`` option on real members with mutual TLS."""

import json

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.polling import until
from tests.support.servers import call_v3, kill_all, start_all, try_v3
from tests.support.tls_members import CertificateDirectory, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl

WARNING = "m3 leads although it has avoid-leadership"


@pytest.fixture(params=["static", "autopilot"])
def members(request, tmp_path):
    """Three members, of which m2 and m3 avoid leadership."""
    files = CertificateDirectory(tmp_path / "certificates")
    members = tls_cluster(tmp_path, files, 3)
    for member in members:
        member.options["autopilot"] = request.param == "autopilot"
        member.options["advertise-client-urls"] = member.url
    for member in members[1:]:
        member.options["avoid-leadership"] = True
    try:
        start_all(members)
        yield members
    finally:
        kill_all(members)


def test_member_leads_only_while_it_must_and_is_reported(members):
    near, other, far = members

    def kvctl(*words):
        return run_kvctl("--endpoints", far.url, *LONG_TIMEOUTS, *words).out

    def web_ui():
        return json.dumps(json.loads(far.fetch("/ui/api/cluster")[2])["findings"])

    until(lambda: far.leader_name() == "m1", far.log_tail)
    assert "avoid-leadership" not in kvctl("status")

    near.stop()
    far_id = call_v3(far, "maintenance/status")["header"]["member_id"]
    try_v3(other, "maintenance/transfer-leadership", targetID=far_id)
    far.wait_for_log("m1 does not respond")
    assert "m2 has avoid-leadership too" in far.log()
    assert WARNING in kvctl("status")
    assert WARNING in kvctl("check")
    until(lambda: WARNING in web_ui(), web_ui)

    near.start()
    far.wait_for_log("avoid-leadership: transferring leadership to m1")
    until(lambda: far.leader_name() == "m1", far.log_tail)
