"""A member frees reference cycles, whatever creates them."""

import sys

import pytest

from tests.support.servers import Implementation, Server, single_member

CYCLE_BYTES = 256 << 10
REQUESTS = 1_500
# Each request for /version leaves a cycle in the oldest generation, like a request that
# is in progress during young collections.
PROGRAM = f"""
import gc
from kvd.cli.command import main
from kvd.frontend.admin import status
def version_with_cycle(*_):
    cycle = [b"x" * {CYCLE_BYTES}]
    cycle.append(cycle)
    gc.collect(1)
    return b"planted"
status.version_json = version_with_cycle
main()
"""


class LeakingServer(Server):
    def _command(self, file):
        return [sys.executable, "-P", "-c", PROGRAM, "--config-file", str(file)]


@pytest.mark.exhaustive
def test_memory_stays_level_with_a_new_cycle_on_a_request_path(tmp_path):
    plain = single_member(Implementation.KVD, tmp_path)
    member = LeakingServer(Implementation.KVD, plain.location, plain.options)
    member.start()
    try:
        member.wait_ready()
        before = member.resident_bytes()
        for _ in range(REQUESTS):
            assert member.fetch("/version")[2] == b"planted"
        assert member.peak_resident_bytes() - before < REQUESTS * CYCLE_BYTES / 3
    finally:
        member.kill()
