from collections.abc import Iterator

import pytest

from tests.cli.kvctl.move.two_clusters import TwoClusters


@pytest.fixture
def clusters() -> Iterator[TwoClusters]:
    both = TwoClusters()
    yield both
    both.close()
