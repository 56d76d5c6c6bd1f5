"""The hand-written record encoding, compared with protobuf's."""

from hypothesis import example, given
from hypothesis import strategies as st

from kvd.store.mvcc.records import (
    encode_deletion,
    encode_record,
    identify_record,
    is_deletion,
    key_of,
    lease_of,
    mod_revision_of,
    revisions_and_version,
    value_memoryview,
    value_of,
    without_value,
)
from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.wire import varint, varint_size

keys = st.one_of(st.binary(min_size=1, max_size=4), st.just(b"k" * 300))
values = st.one_of(st.binary(max_size=4), st.just(b"v" * 20_000))
numbers = st.one_of(st.integers(1, 300), st.integers(1, (1 << 63) - 1))
leases = st.one_of(st.just(0), st.integers(-(1 << 63), (1 << 63) - 1))


@given(keys, values, numbers, numbers, numbers, leases)
@example(b"k" * 128, b"", 128, 128, 129, 0)
def test_stored_record_is_a_canonical_key_value_protobuf_message(
    key, value, created, modified, version, lease
):
    record = encode_record(
        key,
        create_revision=created,
        mod_revision=modified,
        version=version,
        value=value,
        lease=lease,
    )
    message = pb.KeyValue(
        key=key,
        create_revision=created,
        mod_revision=modified,
        version=version,
        value=value,
        lease=lease,
    )
    assert record == message.SerializeToString()
    assert not is_deletion(record)
    assert identify_record(record) == (key, modified, version == 1)
    assert key_of(record) == key
    assert revisions_and_version(record) == (created, modified, version)
    assert mod_revision_of(record) == modified
    assert value_of(record) == value_memoryview(record) == value
    assert lease_of(record) == lease
    message.value = b""
    assert without_value(record) == message.SerializeToString()


@given(keys, numbers)
def test_deletion_is_stored_as_an_event_protobuf_message(key, revision):
    change = encode_deletion(key, revision)
    kv = pb.KeyValue(key=key, mod_revision=revision)
    assert pb.Event.FromString(change) == pb.Event(type="DELETE", kv=kv)
    assert is_deletion(change)
    assert (key_of(change), mod_revision_of(change)) == (key, revision)


def test_negative_number_is_encoded_as_a_ten_byte_varint():
    assert varint(-1) == b"\xff" * 9 + b"\x01"


@given(numbers)
def test_varint_size_matches_the_encoded_length(number):
    assert varint_size(number) == len(varint(number))
    assert varint_size(-number - 1) == 10
