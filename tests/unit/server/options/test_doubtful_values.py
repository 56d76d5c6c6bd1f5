"""A value that is well formed, but was surely not meant, is not used silently."""

import pytest

from tests.unit.server.options.load_helpers import load_config, problems


@pytest.mark.parametrize(
    ("path", "character"),
    [
        ("/data\xa0", "U+00A0 (no-break space)"),
        ("/data ", "U+0020 (space)"),
        (" /data", "U+0020 (space)"),
        ('"/data"', "U+0022 (quotation mark)"),
        ("'/data'", "U+0027 (apostrophe)"),
        ("\u201c/data\u201d", "U+201C (left double quotation mark)"),
        ("/data\u3000# the disk", "U+3000 (ideographic space)"),
        ("/data # the disk", "U+0020 (space)"),
        ("/da\u200bta", "U+200B (zero width space)"),
        ("\u202a/data", "U+202A (left-to-right embedding)"),
    ],
)
@pytest.mark.parametrize("option", ["data-dir", "wal-dir", "name"])
def test_stray_character_is_rejected_unless_the_member_has_data(
    option, path, character
):
    (line,) = problems(flags=[(option, path)])
    assert line.startswith(f"{option}: found a stray {character}; remove it")
    loaded = load_config(flags=[(option, path)], new=False)
    assert getattr(loaded.config, option.replace("-", "_")) == path


@pytest.mark.parametrize(
    "path",
    [
        "/my data",
        "/ann's/data",
        "/数据/节点\u3000一",
        "/c#",
        "/a\u200cb",
        "/james'/",
        "./no",
    ],
)
def test_ordinary_data_dir_is_accepted(path):
    assert load_config(flags=[("data-dir", path)]).config.data_dir == path


@pytest.mark.parametrize("option", ["backup-url", "initial-cluster-token"])
def test_new_cluster_rejects_a_pasted_space_in_its_token_or_archive(option):
    (line,) = problems(f"{option}: file:///a\xa0")
    assert line.startswith(f"{option}: found a stray U+00A0")


@pytest.mark.parametrize(
    ("token", "state"), [('"quoted"', "new"), ("pasted\xa0", "existing")]
)
def test_token_that_a_working_cluster_may_have_is_accepted(token, state):
    flags = [("initial-cluster-token", token), ("initial-cluster-state", state)]
    assert load_config(flags=flags).config.initial_cluster_token == token


@pytest.mark.parametrize("items", ["',,'", "' '", "['', '']"])
@pytest.mark.parametrize(
    "file",
    [
        "discovery-token: t\ndiscovery-endpoints",
        "autopilot: true\ncluster-size: 3\nautopilot-peers",
    ],
)
def test_list_of_peers_without_items_is_rejected_at_a_first_start(file, items):
    (line,) = problems(f"{file}: {items}")
    assert line.startswith(f"{file.split()[-1]}: the list has no items")
    assert load_config(f"{file}: {items}", new=False).warnings == ()


@pytest.mark.parametrize(
    "option",
    [
        "client-cert-allowed-cn",
        "client-cert-allowed-hostname",
        "peer-cert-allowed-cn",
        "peer-cert-allowed-hostname",
        "host-whitelist",
    ],
)
def test_list_of_allowed_names_without_items_is_always_rejected(option):
    (line,) = problems(flags=[(option, ",")], new=False)
    assert line.startswith(f"{option}: the list has no items")
    for empty in ("''", "[]"):
        assert load_config(f"{option}: {empty}").warnings == ()


@pytest.mark.parametrize("word", ["false", "Off", "none", "true"])
@pytest.mark.parametrize("option", ["audit-log", "log-outputs", "wal-dir"])
def test_switch_does_not_become_a_file_name(option, word):
    (line,) = problems(f"{option}: {word}")
    assert line.startswith(f"{option}: expected a path, not a switch")
    assert load_config(f"{option}: ./{word}").warnings == ()


def test_member_keeps_a_wal_directory_that_was_named_after_a_switch():
    assert load_config("wal-dir: none", new=False).config.wal_dir == "none"


def test_duration_that_lacks_its_unit_causes_a_warning():
    (line,) = load_config("grpc-keepalive-timeout: 20").warnings
    assert line.startswith("grpc-keepalive-timeout: using 1ms, because a plain number")
    assert "20ms or 20s" in line


@pytest.mark.parametrize("value", ["0", "1000000", "20s", "1ns"])
def test_duration_that_is_plausible_or_has_a_unit_causes_no_warning(value):
    assert load_config(f"grpc-keepalive-timeout: {value}").warnings == ()
