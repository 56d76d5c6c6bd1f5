"""Parsing the YAML configuration file."""

from __future__ import annotations

import pytest
from hypothesis import given, settings, strategies

from kvd.config.setting import FILE_BYTES_MAX
from kvd.errors import ConfigError
from kvd.server.options.config_file import parse_config_file


def parse_error(data: bytes) -> str:
    with pytest.raises(ConfigError) as caught:
        parse_config_file(data, "kvd.yml")
    (line,) = caught.value.problems
    return line


def test_yaml_values_are_kept_as_text_without_type_conversion():
    options, problems = parse_config_file(
        b"name: 0012\nlog-level: on\nwal-dir: 2020-01-01\ncors:\nx: ''\n", "kvd.yml"
    )
    assert {name: given.text for name, given in options.items()} == {
        "name": "0012",
        "log-level": "on",
        "wal-dir": "2020-01-01",
        "x": "",
    }
    assert options["wal-dir"].where == "kvd.yml:3"
    assert problems == []


@pytest.mark.parametrize(
    ("written", "digits"),
    [
        ("7200000000000", "7200000000000"),
        ("8.589934592e+09", "8589934592"),  # the way templates write large numbers
        ("4e+09", "4000000000"),
        ("1_000", "1000"),
        ("100.0", "100"),
        ("-1", "-1"),
        ("1.5", ""),
        ("'7'", ""),
        ("2h", ""),
        (".inf", ""),
        ("Infinity", ""),
        ("1e999999999", ""),
        ("0." + "0" * 100 + "1", ""),
    ],
)
def test_integers_are_recognized_in_any_yaml_notation(written, digits):
    options, _ = parse_config_file(f"x: {written}\n".encode(), "kvd.yml")
    assert options["x"].number == digits
    assert options["x"].text == written.strip("'")


def test_yaml_list_becomes_a_comma_separated_option_value():
    options, _ = parse_config_file(b"cors: [a, b, null]\n", "kvd.yml")
    assert options["cors"].text == "a,b"
    assert not options["cors"].nested


def test_json_config_file_is_accepted():
    options, _ = parse_config_file(b'{"name": "a", "cors": ["b"]}', "kvd.json")
    assert options["name"].text == "a"
    assert options["cors"].text == "b"


def test_nested_yaml_mapping_is_flattened_to_its_non_empty_key_value_pairs():
    options, _ = parse_config_file(
        b"x: [{a: b}]\ny:\n  a:\n  b: false\n  c: d\n", "kvd.yml"
    )
    assert options["x"].nested
    assert options["y"].text == "c=d"
    assert options["y"].nested


def test_nested_sections_of_an_etcd_config_file_are_mapped_to_option_names():
    options, problems = parse_config_file(
        b"client-transport-security:\n  cert-file: c\n  auto-tls: false\n  key-file:\n"
        b"  other: 1\npeer-transport-security: {client-cert-auth: true}\n",
        "kvd.yml",
    )
    assert {name: (given.text, given.where) for name, given in options.items()} == {
        "cert-file": ("c", "kvd.yml:2"),
        "auto-tls": ("false", "kvd.yml:3"),
        "client-transport-security: other": ("1", "kvd.yml:5"),
        "peer-client-cert-auth": ("true", "kvd.yml:6"),
    }
    assert problems == []


def test_errors_in_a_section_include_the_line_number():
    _, problems = parse_config_file(
        b"peer-cert-file: a\npeer-transport-security:\n  cert-file: b\n  [c]: d\n"
        b"client-transport-security: yes\n",
        "kvd.yml",
    )
    assert problems == [
        "kvd.yml:3: peer-cert-file is set twice, first at kvd.yml:1",
        "kvd.yml:4: expected an option name",
        (
            "kvd.yml:5: client-transport-security: expected a mapping with lines such "
            "as cert-file: path"
        ),
    ]


@pytest.mark.parametrize("data", [b"", b"# nothing\n", b"---\n", b"null\n"])
def test_an_empty_file_sets_nothing(data):
    assert parse_config_file(data, "kvd.yml") == ({}, [])


def test_a_byte_order_mark_is_skipped():
    assert parse_config_file(b"\xef\xbb\xbfname: a", "kvd.yml")[0]["name"].text == "a"


@pytest.mark.parametrize(
    ("data", "line"),
    [
        (b"a: 1\nname: \xff", "kvd.yml:2:7: expected UTF-8, found byte 0xff"),
        (b"a: 1\n\x01", "kvd.yml:2:1: this character is not allowed in YAML"),
        (b"- a", "kvd.yml:1:1: expected a YAML mapping with lines such as name: value"),
        (
            b"text",
            "kvd.yml:1:1: expected a YAML mapping with lines such as name: value",
        ),
        (b"a: &x 1\nb: *x", "kvd.yml:2:4: aliases are not supported"),
        (b"[" * 60000, "kvd.yml:1:9: nested too deeply"),
        (
            b"#" * (FILE_BYTES_MAX + 1),
            f"kvd.yml: the configuration file is larger than {FILE_BYTES_MAX} bytes",
        ),
    ],
)
def test_invalid_config_file_gives_a_single_error(data, line):
    assert parse_error(data) == line


@pytest.mark.parametrize(
    ("data", "place"),
    [
        (b"name: 'a\n", "kvd.yml:2:1: not valid YAML: "),
        (b"name: a\t# b", "kvd.yml:1:8: not valid YAML: found a tab; replace it"),
        (b"a: b: c", "kvd.yml:1:5: not valid YAML: "),
        (b"a: 1\n--- \nb: 2", "kvd.yml:2:1: not valid YAML: "),
        (b'a: "\\U00110000"', "kvd.yml: not valid YAML: "),
    ],
)
def test_yaml_syntax_error_includes_its_position(data, place):
    assert parse_error(data).startswith(place)


def test_duplicate_and_invalid_keys_are_all_reported():
    options, problems = parse_config_file(b"a: 1\na: 2\n[b]: 3\na: 4\n", "kvd.yml")
    assert options["a"].text == "1"
    assert problems == [
        "kvd.yml:2: a is set twice, first at kvd.yml:1",
        "kvd.yml:3: expected an option name",
        "kvd.yml:4: a is set twice, first at kvd.yml:1",
    ]


@settings(max_examples=100, deadline=None)
@given(
    strategies.binary(max_size=60)
    | strategies.text(alphabet="ab:-[]{},&*!|>'\"%@#? \n\t\\", max_size=60).map(
        str.encode
    )
)
def test_random_input_is_parsed_or_raises_config_error(data):
    try:
        options, problems = parse_config_file(data, "kvd.yml")
    except ConfigError as error:
        problems = error.problems
    else:
        assert all(isinstance(name, str) for name in options)
    assert all("\n" not in line and line.startswith("kvd.yml") for line in problems)
