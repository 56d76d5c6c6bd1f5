"""An export and an import keep the order in which keys were created."""

import pytest

from kvd.cli.kvctl.move.record_writer import ImportOutcome
from kvd.cli.kvctl.move.records import Revisions, decode, encode
from tests.cli.kvctl.move.fake_store import FakeStore, v2_record
from tests.cli.kvctl.move.test_import_command import export_file, run_import
from tests.cli.kvctl.move.test_import_run import make_import_run, numbered

CREATED = {"/p/a": 9, "/p/b": 4, "/p/c": 30, "/p/d": 5}
RECORDS = [
    v2_record(key, b"1", revisions=Revisions(created))
    for key, created in CREATED.items()
]


@pytest.mark.parametrize("api", ["2", "3"])
def test_exported_record_preserves_its_create_revision(api):
    assert decode(encode(RECORDS[0], api), api).revisions.created == 9


@pytest.mark.parametrize(
    ("flags", "expected"),
    [("", sorted(CREATED, key=CREATED.get)), ("--unordered --jobs 1", list(CREATED))],
)
def test_keys_are_imported_in_creation_order_by_default(flags, expected):
    store = FakeStore()
    assert run_import(store, f"import - {flags}", export_file(*RECORDS)).status == 0
    assert list(store.nodes) == expected


def test_import_writes_keys_concurrently_only_if_they_share_a_create_revision():
    groups = []
    running = make_import_run(
        lambda _: ImportOutcome.CREATED, done=groups.append, ordered=True
    )
    records = [v2_record("/a", b"", revisions=Revisions(n)) for n in (1, 2, 2, 2, 3)]
    running.run(numbered(*records))
    assert groups == [1, 4, 5]
