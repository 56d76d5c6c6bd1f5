from collections.abc import Iterator

import pytest

from tests.unit.cli.kvctl.commands.move.two_clusters import TwoClusters


@pytest.fixture
def clusters() -> Iterator[TwoClusters]:
    both = TwoClusters()
    yield both
    both.close()
