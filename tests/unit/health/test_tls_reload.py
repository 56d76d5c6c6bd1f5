"""Tests the finding for a TLS file that a member cannot reload."""

import pytest

from kvd.health.certificate_expiry import check_reported_certificates
from kvd.health.findings import Level
from tests.unit.cli.kvctl.observations import healthy_observation


@pytest.mark.parametrize(("value", "levels"), [(0, []), (1, [Level.PROBLEM])])
def test_tls_file_that_cannot_be_reloaded_is_a_problem(value, levels):
    observation = healthy_observation(metrics={"kvd_tls_reload_failing": value})
    findings = check_reported_certificates([observation])
    assert [finding.level for finding in findings] == levels
