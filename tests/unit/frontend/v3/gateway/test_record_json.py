"""The fast path for records renders the same JSON as the general path."""

from hypothesis import given
from hypothesis import strategies as st

from kvd.frontend.v3.gateway.message_json import message_json, response_json_chunks
from kvd.frontend.v3.gateway.record_json import RECORD_TAGS, records_json
from kvd.store.mvcc.records import encode_record
from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.wire import varint

NUMBERS = st.sampled_from([0, 1, 127, 128, 2**62, 2**63 - 1, -1, -(2**63)])
DATA = st.builds(
    bytes.__mul__, st.binary(max_size=3), st.sampled_from([1, 43, 128, 1360, 9000])
)
FIELDS = st.fixed_dictionaries(
    {
        "key": DATA,
        "create_revision": NUMBERS,
        "mod_revision": NUMBERS,
        "version": NUMBERS,
        "value": DATA,
        "lease": NUMBERS,
    }
)
RECORDS = FIELDS | st.just({})
EVENTS = st.fixed_dictionaries(
    {"type": st.sampled_from([pb.Event.PUT, pb.Event.DELETE])},
    optional={"kv": RECORDS, "prev_kv": RECORDS},
)
HEADER = st.sampled_from([None, {"revision": 5}])
RESPONSES = st.one_of(
    st.builds(pb.RangeResponse, header=HEADER, kvs=st.lists(RECORDS), count=NUMBERS),
    st.builds(pb.DeleteRangeResponse, deleted=NUMBERS, prev_kvs=st.lists(RECORDS)),
    st.builds(pb.WatchResponse, header=HEADER, events=st.lists(EVENTS)),
)


@given(RESPONSES)
def test_response_with_records_renders_as_on_the_general_path(response):
    kind, encoded = type(response), response.SerializeToString()
    expected = message_json(response).encode()
    assert b"".join(response_json_chunks(kind, encoded)) == expected
    dry_run = response_json_chunks(kind, encoded, is_dry_run=True)
    assert sum(map(len, dry_run)) == len(expected)


@given(FIELDS)
def test_stored_record_renders_as_on_the_general_path(fields):
    record = encode_record(**fields)
    field = bytes([RECORD_TAGS[pb.RangeResponse]]) + varint(len(record)) + record
    expected = message_json(pb.KeyValue.FromString(record))
    assert records_json(field, is_dry_run=False) == expected


def test_put_event_with_an_explicit_type_omits_it():
    field = pb.field_tag(pb.WatchResponse, "events") + b"\x04\x08\x00\x12\x00"
    (event,) = pb.WatchResponse.FromString(field).events
    assert records_json(field, is_dry_run=False) == message_json(event) == '{"kv":{}}'
