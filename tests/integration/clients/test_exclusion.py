"""Shows in ``make test`` that locks hold on the user's own Python."""

import sys

import pytest

from tests.integration.conftest import run
from tests.support import lock_contender


@pytest.mark.parametrize("kind", lock_contender.KINDS)
def test_lock_excludes_a_second_holder_until_it_is_released(make_cluster, kind):
    (member,) = make_cluster(1)
    done = run(sys.executable, lock_contender.__file__, kind, member.url)
    assert done.returncode == 0, done.stderr
    assert done.stdout == lock_contender.EXPECTED_OUTPUT
