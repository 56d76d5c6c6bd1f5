"""Parsing the ``log-package-levels`` option."""

import pytest

from kvd.config.values import PackageLevels


def test_package_levels_accept_etcd_level_names():
    text = (
        "etcdmain=CRITICAL, etcdserver/api=d,*=Notice,,wal=WARN,http=trace,http=error"
    )
    assert PackageLevels().parse(text) == (
        ("etcdmain", "fatal"),
        ("etcdserver/api", "debug"),
        ("*", "info"),
        ("wal", "warn"),
        ("http", "error"),
    )


@pytest.mark.parametrize("text", ["http", "http=", "=info", "http=loud", "a b=info"])
def test_malformed_log_package_levels_option_is_rejected(text):
    with pytest.raises(ValueError, match="expected package=LEVEL pairs"):
        PackageLevels().parse(text)


def test_empty_log_package_levels_option_round_trips_as_an_empty_tuple():
    assert PackageLevels().parse("") == ()
    assert PackageLevels().format(()) == ""
