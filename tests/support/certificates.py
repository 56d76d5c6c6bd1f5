"""Generates test certificates with ``kvctl``, as an operator would."""

import io
from collections.abc import Sequence

from kvd.cli.kvctl import program
from kvd.cli.kvctl.streams import Streams


def make_certificates(words: Sequence[str]) -> None:
    """Run ``kvctl certificates`` with these arguments."""
    streams = Streams(io.BytesIO(), io.StringIO(), io.StringIO())
    assert program.run(["certificates", *words], {}, streams) == 0, streams.err
