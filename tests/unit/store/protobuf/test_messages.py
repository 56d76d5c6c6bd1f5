"""The v3 message classes."""

import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto
from google.protobuf.message import DecodeError

from kvd.store.membership.feature_level import NEWEST
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb

RELEASED = Path(__file__).with_name("released_schema.txt")


def describe(classes, methods):
    """Yield a line for each field, enum value and method."""
    for message in classes.values():
        yield message.DESCRIPTOR.full_name
        for field in message.DESCRIPTOR.fields:
            named = field.message_type or field.enum_type
            scalar = FieldDescriptorProto.Type.Name(field.type)
            yield " ".join(
                [field.full_name, field.json_name, str(field.number)]
                + ["repeated"] * (field.default_value == [])
                + [named.full_name if named else scalar]
                + ([field.containing_oneof.name] if field.containing_oneof else [])
            )
            for value in field.enum_type.values if field.enum_type else ():
                yield f"{named.full_name}.{value.name} {value.number}"
    for method in methods.values():
        yield " ".join(
            [method.path]
            + ["stream"] * method.client_streams
            + [method.request.DESCRIPTOR.full_name]
            + ["stream"] * method.server_streams
            + [method.response.DESCRIPTOR.full_name]
        )


def test_protobuf_schema_is_backward_compatible_with_the_released_schema():
    """The file is the output of ``describe`` for kvd 1.0.0."""
    released = RELEASED.read_text().splitlines()
    assert len(released) > 400
    assert set(released) - set(describe(pb.CLASSES, pb.METHODS)) == set()


@pytest.mark.parametrize(
    ("path", "traits"),
    [
        ("/etcdserverpb.KV/Compact", set()),
        ("/etcdserverpb.KV/Range", {"reads", "checks-own-auth"}),
        ("/etcdserverpb.Maintenance/Status", {"reads", "learner"}),
    ],
)
def test_rpc_method_traits_are_read_from_a_custom_protobuf_option(path, traits):
    assert pb.METHODS[path].traits == traits


def test_every_trait_declared_in_the_proto_files_is_used_by_some_rpc_method():
    declared = {field.name.replace("_", "-") for field in pb.Traits.DESCRIPTOR.fields}
    assert declared == set().union(*(method.traits for method in pb.METHODS.values()))


@pytest.mark.slow
@pytest.mark.parametrize(
    "imports",
    [
        "aetcd.rpc, kvd.store.protobuf.messages",
        "kvd.store.protobuf.messages, aetcd.rpc",
    ],
)
def test_another_etcd_client_library_can_be_imported_in_the_same_process(imports):
    program = (
        f"import {imports}\n"
        "ours, theirs = kvd.store.protobuf.messages.PutRequest, aetcd.rpc.PutRequest\n"
        "assert ours.DESCRIPTOR.full_name == theirs.DESCRIPTOR.full_name\n"
        "assert theirs.FromString(ours(key=b'a').SerializeToString()).key == b'a'\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_put_request_is_serialized_to_the_same_bytes_as_in_etcd():
    put = pb.PutRequest(key=b"a", value=b"1")
    assert put.SerializeToString() == bytes.fromhex("0a0161 120131")


def test_fields_with_zero_values_are_not_serialized():
    assert pb.RangeRequest(key=b"", limit=0).SerializeToString() == b""


def test_last_field_of_a_protobuf_oneof_wins_when_parsing():
    data = pb.RequestOp(request_put=pb.PutRequest(key=b"a")).SerializeToString()
    data += pb.RequestOp(request_range=pb.RangeRequest(key=b"b")).SerializeToString()
    assert pb.RequestOp.FromString(data).WhichOneof("request") == "request_range"


def test_invalid_utf_8_in_a_string_field_is_rejected():
    with pytest.raises(DecodeError):
        pb.AuthenticateRequest.FromString(b"\x0a\x01\xff")


def test_rpc_method_descriptors_give_their_message_types_and_streaming_mode():
    watch = pb.METHODS["/etcdserverpb.Watch/Watch"]
    assert (watch.request, watch.response) == (pb.WatchRequest, pb.WatchResponse)
    assert watch.client_streams
    assert watch.server_streams
    observe = pb.METHODS["/v3electionpb.Election/Observe"]
    assert (observe.client_streams, observe.server_streams) == (False, True)


@pytest.mark.parametrize("kind", pb.ENTRY_TRAITS)
def test_every_kind_of_log_entry_has_a_feature_level_and_can_be_applied(kind):
    request = pb.Request(requester=pb.Requester(is_member=True))
    getattr(request, kind).SetInParent()
    body, machine = request.SerializeToString(), V3()
    level = pb.ENTRY_TRAITS[kind].feature_level
    assert machine.since_feature_level <= level <= NEWEST
    assert body.startswith(pb.field_tag(pb.Request, kind))
    assert machine.required_feature_level(body) == level
    assert machine.apply(index=1, time_ns=0, body=body) is not None


def test_each_kind_of_log_entry_has_its_own_request_class():
    assert list(pb.ENTRY_KINDS.values()) == list(pb.ENTRY_TRAITS)


def test_no_two_methods_share_a_gateway_route():
    routes = [route for method in pb.METHODS.values() for route in method.routes]
    assert len(routes) == len(set(routes))


@pytest.mark.parametrize(
    ("name", "value", "encoded"),
    [
        ("watch_id", 7, b"\x07"),
        ("fragment", True, b"\x01"),
        ("cancel_reason", "a", b"\x01a"),
    ],
)
def test_field_tag_matches_the_protobuf_encoder(name, value, encoded):
    expected = pb.WatchResponse(**{name: value}).SerializeToString()
    assert pb.field_tag(pb.WatchResponse, name) + encoded == expected
