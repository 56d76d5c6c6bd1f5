"""Options that were renamed keep working under their old names, with a warning."""

import pytest

from kvd.cli.tap import split_flags
from kvd.config import Config
from kvd.config.options import BY_NAME, DEPRECATED_NAMES
from tests.unit.server.options.load_helpers import load_config


def variable(name):
    return name.upper().replace("-", "_")


SOURCES = {
    "flag": lambda name: load_config(flags=split_flags([f"--{name}", "4096"])),
    "file": lambda name: load_config(f"{name}: 4096"),
    "environment": lambda name: load_config(environ={f"KVD_{variable(name)}": "4096"}),
}


def test_option_names_of_release_1_0_are_still_accepted():
    names = {"disk-floor-bytes", "request-bytes-max", "segment-ahead-bytes"}
    assert names <= DEPRECATED_NAMES.keys()


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(("old", "current"), DEPRECATED_NAMES.items())
def test_deprecated_name_sets_the_option_and_warns(source, old, current):
    result = SOURCES[source](old)
    assert result.config == Config(**{BY_NAME[current].config_field: 4096})
    (warning,) = result.warnings
    assert warning.startswith(f"option {old} is deprecated")
    assert f"use {current} instead" in warning
    assert SOURCES[source](current).warnings == ()


@pytest.mark.parametrize("old", DEPRECATED_NAMES)
def test_etcd_environment_variable_does_not_set_a_deprecated_kvd_option(old):
    assert load_config(environ={f"ETCD_{variable(old)}": "4096"}).config == Config()


@pytest.mark.parametrize(
    "source",
    [
        {"file": "early-elections: true"},
        {"environ": {"KVD_EARLY_ELECTIONS": "true"}},
        {"flags": [("early-elections", "true")]},
    ],
    ids=["file", "variable", "flag"],
)
def test_early_elections_only_warns_and_names_its_replacement(source):
    result = load_config(**source)
    assert result.config == Config()
    (warning,) = result.warnings
    assert "has no effect" in warning
    assert "use election-timeout: 300 and heartbeat-interval: 50" in warning
    assert not result.has_unknown_options


def test_disabled_early_elections_of_an_earlier_example_file_cause_no_warning():
    assert load_config("early-elections: false").warnings == ()
