"""Encoding of v2 commands, expiration times and text, including malformed input."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvd.errors import KvdError, RequestError
from kvd.frontend.v2.key_json import ttl_seconds
from kvd.store.v2.commands import (
    Command,
    Op,
    V2Identity,
    decode_command,
    encode_command,
    quota_cost,
)
from kvd.store.v2.expiry import expiration_for_new_node, expiration_from_ttl
from kvd.store.v2.machine import V2
from kvd.store.v2.text import encode_text
from tests.support.sizes import random_runs

SECOND = 1_000_000_000
NOW = 1_700_000_000 * SECOND

octets = st.binary(max_size=20).map(lambda b: b.decode("utf-8", "surrogateescape"))
# Remove slashes before decoding, so that the bytes around one cannot merge later.
names = st.binary(max_size=20).map(
    lambda b: (b.replace(b"/", b"") or b"x").decode("utf-8", "surrogateescape")
)
clean = st.lists(names, min_size=1).map(lambda names: "/" + "/".join(names))
instants = st.integers(min_value=-(2**63), max_value=2**63 - 1).filter(bool)


@given(
    st.builds(
        Command,
        op=st.sampled_from([op for op in Op if op is not Op.SYNC]),
        path=clean,
        value=st.binary(max_size=20),
        dir=st.booleans(),
        expiration_ns=st.none() | instants,
        refresh=st.booleans(),
        prev_value=st.none() | st.binary(max_size=20),
        prev_index=st.integers(min_value=0, max_value=2**64 - 1),
        recursive=st.booleans(),
        limit=st.integers(min_value=0, max_value=2**32 - 1),
        by=st.none(),
        slash=st.just(False),
    ),
    st.none() | st.builds(V2Identity, octets, st.integers(0, 2**64 - 1)),
    st.booleans(),
)
@settings(max_examples=random_runs(100), deadline=None)
def test_command_round_trips(command, by, slash):
    command = command._replace(by=by, slash=slash and by is not None)
    decoded = decode_command(encode_command(command))
    assert decoded == command
    assert type(decoded.op) is Op


def test_command_value_may_be_given_as_str():
    for text in ("", "v", "\u00e9\U0001f600", "\udcff"):
        data = text.encode("utf-8", "surrogateescape")
        command = Command(Op.SET, "/k", data, prev_value=data)
        as_text = command._replace(value=text, prev_value=text)
        assert encode_command(as_text) == encode_command(command)


def test_expiry_command_round_trips_with_an_empty_path_and_a_zero_cutoff_time():
    sync = Command(Op.SYNC, "", expiration_ns=0, limit=7)
    assert decode_command(encode_command(sync)) == sync


def test_expiration_time_zero_decodes_as_permanent():
    body = encode_command(Command(Op.SET, "/k", expiration_ns=0))
    assert decode_command(body).expiration_ns is None


@given(st.binary(max_size=80), st.integers(0, 80), st.integers(0, 255))
@example(b"", 0, 0)
@settings(max_examples=random_runs(200), deadline=None)
def test_malformed_command_never_crashes_the_state_machine(noise, at, octet):
    good = bytearray(encode_command(Command(Op.SET, "/a/b", "value", prev_value="x")))
    corrupt = bytes(good[: at % len(good)]) + bytes([octet]) + bytes(good[at + 1 :])
    for body in (noise, corrupt, corrupt[:at], bytes(good) + noise[:1] + b"x"):
        try:
            decode_command(body)
        except KvdError:
            assert isinstance(V2().apply(index=1, time_ns=0, body=body), RequestError)
        else:
            V2().apply(index=1, time_ns=0, body=body)


@pytest.mark.parametrize("path", ["", "a", "//", "/a//b", "/a/", "a/b"])
def test_unnormalized_path_is_rejected(path):
    with pytest.raises(RequestError):
        decode_command(encode_command(Command(Op.SET, path)))


def test_commands_with_unknown_versions_operations_or_flags_are_rejected():
    good = encode_command(Command(Op.SET, "/k"))
    for at, octet in ((0, 2), (1, 99), (1, 0), (2, 32)):
        bad = bytearray(good)
        bad[at] = octet
        with pytest.raises(RequestError):
            decode_command(bytes(bad))


def test_strings_with_lone_unicode_surrogates_can_be_encoded():
    assert encode_text("\udc80") == b"\x80"
    assert encode_text("\ud800") == b"\xed\xa0\x80"
    assert encode_text("\udc80é\ud800") == b"\x80\xc3\xa9\xed\xa0\x80"


@pytest.mark.parametrize(
    ("ttl", "expected"),
    [
        (0, NOW),
        (1, NOW + SECOND),
        ((2**63 - NOW) // SECOND, NOW + (2**63 - NOW) // SECOND * SECOND),
        ((2**63 - NOW) // SECOND + 1, None),
        (2**63 - 1, None),
        (2**64 - 1, None),
    ],
)
def test_ttl_that_ends_beyond_64_bits_means_no_expiration(ttl, expected):
    assert expiration_from_ttl(NOW, ttl) == expected


def test_ttl_is_rejected_while_the_clock_is_not_set():
    with pytest.raises(RequestError, match="system clock"):
        expiration_from_ttl(SECOND, 1)


@pytest.mark.parametrize(
    ("left", "expected"),
    [
        (SECOND, 1),
        (1, 1),
        (SECOND + 1, 2),
        (0, 0),
        (-1, 0),
        (-SECOND + 1, 0),
        (-SECOND, -1),
        (-SECOND - 1, -1),
        (-(2**63) * 2, -9_223_372_036),
        (2**63 * 2, 9_223_372_037),
    ],
)
def test_reported_ttl_is_rounded_up_and_capped_at_its_maximum(left, expected):
    assert ttl_seconds(NOW + left, now_ns=NOW) == expected


def test_expiration_before_the_year_2000_makes_a_set_or_created_key_permanent(subject):
    wrapped = NOW + 9_223_372_036 * SECOND - 2**64  # as older log entries have it
    assert expiration_for_new_node(wrapped) is None
    assert expiration_for_new_node(946_684_800 * SECOND) == 946_684_800 * SECOND
    assert expiration_for_new_node(None) is None
    assert subject.set("/k", expiration_ns=wrapped).node.expiration_ns is None
    assert subject.post("/q", expiration_ns=wrapped).node.expiration_ns is None
    # Update takes it literally, and the next Sync removes the node.
    assert subject.update("/k", expiration_ns=wrapped).node.expiration_ns == wrapped
    assert len(subject.v2.due_requests(time_ns=NOW)) == 1
    assert len(subject.sync(NOW)) == 1


@pytest.mark.parametrize(
    "body",
    [
        b"\2",
        b"\2\0" + bytes(8) + b"\0\0\0\x05ab",
        b"\2\2" + bytes(12) + encode_command(Command(Op.SET, "/k")),
        b"\2\0" + bytes(12) + encode_command(Command(Op.SET, "/k", by=V2Identity())),
    ],
)
def test_command_with_a_malformed_user_field_is_rejected(body):
    with pytest.raises(RequestError):
        decode_command(body)


def test_encoding_rejects_an_auth_store_index_above_64_bits():
    with pytest.raises(RequestError):
        encode_command(Command(Op.SET, "/k", by=V2Identity("", 2**64)))


@pytest.mark.parametrize(
    ("command", "is_free"),
    [
        (Command(Op.SET, "/a", b"1"), False),
        (Command(Op.SET, "/a", refresh=True), True),
        (Command(Op.CREATE, "/a", refresh=True), False),
        (Command(Op.CREATE_IN_ORDER, "/a", refresh=True), False),
        (Command(Op.DELETE, "/a"), True),
        (Command(Op.COMPARE_AND_SWAP, "/a", b"1", prev_value=b"1"), True),
        (Command(Op.COMPARE_AND_SWAP, "/a", b"2", prev_value=b"1"), False),
    ],
)
def test_only_commands_that_can_add_data_need_quota(command, is_free):
    assert (quota_cost(command, 10) == 0) == is_free


def test_size_returns_to_zero_once_a_deep_directory_is_freed(subject):
    subject.set("/a/b", "1")
    subject.set("/a" + "/é" * 20, "1")
    assert subject.v2.size > 20 * 300
    subject.delete("/a", recursive=True)
    assert (subject.v2.size, subject.v2.has_garbage) == (0, False)


def test_size_includes_a_long_directory_path_while_a_child_has_a_ttl(subject):
    path = f"/{'d' * 1000}/key"
    assert not subject.v2.has_ttl(path)
    subject.set(path, "1")
    size = subject.v2.size
    assert not subject.v2.has_ttl(path)
    subject.set(path, "1", expiration_ns=1 << 62)
    assert subject.v2.has_ttl(path)
    assert size + 2000 < subject.v2.size == subject.restarted().v2.size
    subject.set(path, "1")
    assert subject.v2.size == size
