"""Parsing the YAML configuration file."""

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
        ("0x200000000", "8589934592"),
        ("0xg", ""),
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


def values_in(data: bytes) -> dict[str, str]:
    options, problems = parse_config_file(data, "kvd.yml")
    assert problems == []
    return {name: given.text for name, given in options.items()}


@pytest.mark.parametrize(
    "text",
    [
        "name: é\ncors: [a, b]",
        "name: é\t# this member\ncors:\t[a,\tb]\t\n",
        '{\n\t"name": "é",\n\t"cors": [\n\t\t"a",\n\t\t"b"\n\t]\n}\n',
        "---\nname: é\ncors:\n- a\n- b\n---\n",
        "name: é\ncors: [a, b]\nname: é\n...\n",
    ],
    ids=["plain", "tabs", "JSON with tabs", "final dashes", "repeated line"],
)
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("mark", "encoding"),
    [("", "utf-8"), *(("\ufeff", name) for name in ("utf-8", "utf-16le", "utf-16be"))],
)
def test_file_means_the_same_however_it_was_saved(text, newline, mark, encoding):
    data = (mark + text.replace("\n", newline)).encode(encoding)
    assert values_in(data) == {"name": "é", "cors": "a,b"}


def test_alias_repeats_a_section():
    data = (
        b"client-transport-security: &tls {cert-file: c}\npeer-transport-security: *tls"
    )
    assert values_in(data) == {"cert-file": "c", "peer-cert-file": "c"}


def test_own_keys_and_earlier_mappings_win_in_a_merge():
    assert values_in(
        b"peer-transport-security:\n"
        b"  <<: [{cert-file: a, key-file: a}, {key-file: b, <<: {ca-file: c}}]\n"
        b"  cert-file: own\n"
    ) == {"peer-cert-file": "own", "peer-key-file": "a", "peer-ca-file": "c"}


@pytest.mark.parametrize(
    "text",
    [
        "a: &a [*a]",
        "a: &a {<<: *a}",
        f"a: &a {'x' * 30_000}\nb: [*a, *a]",
        "0: &0 []\n"
        + "".join(f"{n + 1}: &{n + 1} [{f'*{n}, ' * 500}]\n" for n in range(5)),
    ],
    ids=["list in itself", "merged into itself", "long text", "exponential"],
)
def test_aliases_cannot_make_a_small_file_expensive(text):
    assert parse_error(text.encode()).endswith("aliases expand this value too much")


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("a: 1\nb:\xa0hunter2\n\n# “c”\nc: 3\n", "2 contains U+00A0 (no-break space)"),
        ("b:\xa0hunter2\nc: 3\n", "1 contains U+00A0 (no-break space)"),
        ("b:\xa0hunter2\n", "1 contains U+00A0 (no-break space)"),
        ("a: 1\nb\uff1ahunter2", "2 contains U+FF1A (fullwidth colon)"),
        ("a:\n\tb: hunter2\n", "2 contains U+0009 (tab)"),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_syntax_error_names_a_pasted_character_and_its_line(text, hint, encoding):
    line = parse_error(text.encode(encoding))
    assert line.endswith(f"; line {hint}")
    assert "hunter2" not in line


def test_section_that_a_pasted_character_turns_into_text_names_the_character():
    data = "peer-transport-security:\n  cert-file:\xa0c\n".encode()
    (line,) = parse_config_file(data, "kvd.yml")[1]
    assert line.endswith("line 2 contains U+00A0 (no-break space)")


def test_syntax_error_does_not_blame_letters_comments_or_valid_tabs():
    assert "contains" not in parse_error("a:\t节点 # “x”\nb: c: d".encode())


@pytest.mark.parametrize(
    ("data", "line"),
    [
        (b"a: 1\nname: \xff", "kvd.yml:2:7: found byte 0xff; save the file as UTF-8"),
        (
            "\ufeff# 节点x".encode() + b"\xe9\nname: a",
            "kvd.yml:1:6: found byte 0xe9; save the file as UTF-8",
        ),
        (
            "é: 1\n\x1a".encode("utf-16"),
            "kvd.yml:2:1: YAML does not allow U+001A (no visible character)",
        ),
        (
            b"a: 1\n--- \nb: 2",
            (
                "kvd.yml:3:1: expected one YAML document; split the file, or remove "
                "the line --- above"
            ),
        ),
        (
            b"a: 1\n\x01",
            "kvd.yml:2:1: YAML does not allow U+0001 (no visible character)",
        ),
        (
            "name: a".encode("utf-16-le"),
            "kvd.yml:1:1: found utf-16-le text; save the file as UTF-8",
        ),
        (
            "name: a".encode("utf-32"),
            "kvd.yml:1:1: found utf-32 text; save the file as UTF-8",
        ),
        (b"- a", "kvd.yml:1:1: expected a YAML mapping with lines such as name: value"),
        (
            b"text",
            "kvd.yml:1:1: expected a YAML mapping with lines such as name: value",
        ),
        (b"- " * 30000, "kvd.yml:1:17: nested too deeply"),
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
        (b"[" * 60000, "kvd.yml:1:"),
        (b"!%ed%a0%80 a", "kvd.yml"),
        (b"a: *x", "kvd.yml:1:4: not valid YAML: "),
        (b"a: b: c", "kvd.yml:1:5: not valid YAML: "),
        (b'a: "\\U00110000"', "kvd.yml:1:7: not valid YAML: "),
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
    | strategies.binary(max_size=20).map(b"\xff\xfe".__add__)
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
