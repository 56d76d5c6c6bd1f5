"""Starts members, and checks that their clients leave nothing charged behind."""

import pytest

from tests.support.admission import assert_nothing_is_charged
from tests.unit.frontend.admission.member import Member


@pytest.fixture
def start_member():
    members = []

    def start(**options):
        members.append(Member(**options))
        return members[-1]

    yield start
    for member in members:
        member.clients.clear()
        for connection in [*member.site.connections, *member.site._rejected]:
            connection.connectionLost()
        member.settle()
        assert_nothing_is_charged(member.admission)
        member.harness.stop()
