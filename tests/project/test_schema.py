"""The files that ``make proto`` generates from ``proto/``."""

from tools import schema


def test_generated_protobuf_files_are_up_to_date(tmp_path):
    schema.generate(tmp_path)
    stale = [
        name
        for name in (schema.DESCRIPTOR_SET, schema.STUBS)
        if (tmp_path / name).read_bytes() != (schema.OUTPUT / name).read_bytes()
    ]
    assert not stale, "run make proto"


def test_every_proto_file_is_compiled():
    found = schema.SOURCES.rglob("*.proto")
    assert set(found) == {schema.SOURCES / name for name in schema.FILES}
