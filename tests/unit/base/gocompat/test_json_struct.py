"""Tests for parsing JSON the way Go unmarshals it into a struct."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.base.gocompat import json_struct
from kvd.base.gocompat.json_struct import BadDocumentError, Struct
from tests.unit.base.gocompat.json_struct_helpers import MISTAKES, TYPES

MEMBER: Struct = {"peerURLs": list}
ROLE: Struct = {"role": str, "grant": {"read": list}}


@pytest.mark.parametrize("data", MISTAKES, ids=repr)
def test_json_that_go_would_reject_is_also_rejected_by_kvd(data):
    with pytest.raises(BadDocumentError, match=r"^invalid JSON: "):
        json_struct.parse_json(data)


@pytest.mark.parametrize("text", TYPES, ids=repr)
def test_value_of_wrong_type_is_rejected(text):
    document = json_struct.parse_json(text.encode())
    with pytest.raises(
        BadDocumentError, match=r"^(the document|peerURLs): expected an? "
    ):
        json_struct.unmarshal_struct(document, MEMBER)


def fields(text: bytes | str, struct: Struct = MEMBER) -> json_struct.Fields:
    data = text.encode() if isinstance(text, str) else text
    return json_struct.unmarshal_struct(json_struct.parse_json(data), struct)


def peer_urls(text: bytes | str) -> list[str] | None:
    return fields(text).get("peerURLs")


def test_field_names_are_case_insensitive_and_unknown_ones_ignored():
    assert peer_urls('{"a":{"peerURLs":1},"peerURLs":["x"],"peer":1}') == ["x"]
    assert peer_urls('{"PeerUrls":["x"]}') == ["x"]
    assert peer_urls('{"peerURL\u017f":["x"]}') == ["x"]  # a long s, as Go folds it
    assert peer_urls('{"peerURL\u00df":["x"]}') is None
    assert peer_urls("{}") is None


def test_exact_field_name_wins_over_case_insensitive_match():
    both: Struct = {"A": str, "a": str}
    given = fields('{"a":"1","A":"2"}', both)
    assert (given.get("a", ""), given.get("A", "")) == ("1", "2")


def test_json_null_leaves_field_unset():
    assert peer_urls("null") is None
    assert peer_urls('{"peerURLs":null}') is None
    assert peer_urls('{"peerURLs":[]}') == []
    assert peer_urls('{"peerURLs":["a"],"peerURLs":null}') is None
    assert peer_urls('{"peerURLs":[null,"a"]}') == ["", "a"]
    given = fields('{"role":"r","role":null,"grant":null}', ROLE)
    assert given.get("role", "") == "r"
    assert given.get("grant") is None
    assert fields("{}", ROLE).get("role", "") == ""


def test_last_duplicate_field_wins():
    assert peer_urls('{"peerURLs":["a","b"],"PEERURLS":["c"]}') == ["c"]
    # Go reuses the list.
    assert peer_urls('{"peerURLs":["a","b"],"peerURLs":[null,"c",null]}') == [
        "a",
        "c",
        "",
    ]


def test_nested_structs_are_decoded():
    given = fields('{"grant":{"read":["a"]},"Grant":{"READ":["b"],"x":1}}', ROLE)
    inner = given.get("grant")
    assert inner is not None
    assert inner.get("read") == ["b"]
    assert fields('{"grant":{}}', ROLE).get("grant") is not None
    with pytest.raises(BadDocumentError, match=r"^grant: expected an object"):
        fields('{"grant":[]}', ROLE)
    with pytest.raises(BadDocumentError, match=r"^read: expected a string"):
        fields('{"grant":{"read":[0]}}', ROLE)
    with pytest.raises(BadDocumentError, match=r"^role: expected a string"):
        fields('{"role":7}', ROLE)


def test_invalid_unicode_becomes_replacement_character():
    assert peer_urls(b'{"peerURLs":["\xff\xfe","\xed\xa0\x80"]}') == [
        "\ufffd" * 2,
        "\ufffd" * 3,
    ]
    assert peer_urls('{"peerURLs":["\\ud800","\\ud83d\\ude00","\\udcffa"]}') == [
        "\ufffd",
        "\U0001f600",
        "\ufffda",
    ]


def test_reading_only_the_first_json_document_ignores_trailing_data():
    assert json_struct.parse_with_remainder(b' {"a":1} trailing')[0] == [("a", 0)]
    with pytest.raises(BadDocumentError):
        json_struct.parse_json(b'{"a":1} trailing')
    with pytest.raises(BadDocumentError):
        json_struct.parse_with_remainder(b"")


def test_huge_json_number_is_accepted_without_the_cost_of_parsing_it():
    # Python's int() rejects this many digits, and would be slow to parse them.
    assert json_struct.parse_json(b"9" * 100_000) == 0


pieces = st.one_of(
    st.sampled_from("{}[],:\"-0x \n\\\x01\xff'"),
    st.sampled_from(['"a"', "1", ".5", "e", "e+1", "true", "nul", "null", "\\u00"]),
)


@given(st.lists(pieces, max_size=12).map("".join))
def test_parser_accepts_the_same_input_as_json_loads(text):
    data = text.encode()
    try:
        json.loads(text)
    except ValueError:
        with pytest.raises(BadDocumentError):
            json_struct.parse_json(data)
    else:
        json_struct.parse_json(data)
