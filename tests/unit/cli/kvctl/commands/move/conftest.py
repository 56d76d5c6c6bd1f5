from collections.abc import Iterator

import pytest

from kvd.cli.kvctl.commands.move import export_command, file_transfer, import_command
from kvd.cli.kvctl.commands.move.apply import command as apply_command
from kvd.cli.kvctl.commands.move.render import reader
from tests.unit.cli.kvctl.commands.move.files import FileTransfers
from tests.unit.cli.kvctl.commands.move.two_clusters import TwoClusters


@pytest.fixture
def clusters() -> Iterator[TwoClusters]:
    both = TwoClusters()
    yield both
    both.close()


@pytest.fixture
def transfers(monkeypatch) -> Iterator[FileTransfers]:
    made = FileTransfers()
    monkeypatch.setattr(file_transfer, "run_coroutine", made.result_of)
    for command in (apply_command, export_command, import_command, reader):
        monkeypatch.setattr(command, "connect_end", made.connect_end)
    yield made
    made.member.close()
