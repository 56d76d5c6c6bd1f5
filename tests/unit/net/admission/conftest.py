"""Admission control on a simulated reactor, with a cost clock that tests advance."""

import pytest

from tests.unit.net.admission.harness import Harness


@pytest.fixture
def member():
    return Harness()
