"""
Renamed public names keep working, warn, and are listed in docs/reference/stability.rst.
"""

import re
from importlib import import_module
from pathlib import Path

import attrs
import pytest

from kvd.api import Embedded
from kvd.base.deprecation import RENAMED
from kvd.client import TLS, Limits, NoResponse
from kvd.testing import InMemoryMember

PUBLIC = [
    import_module(f"kvd.{name}")
    for name in ("api", "client", "client.v3", "client.recipes", "testing")
]
MODULE_ALIASES = [
    (module, name)
    for module in PUBLIC
    for name in module.__all__
    if f"{module.__name__}.{name}" in RENAMED
]


@pytest.mark.parametrize(("module", "old"), MODULE_ALIASES)
def test_deprecated_module_attribute_resolves_to_the_renamed_object(module, old):
    new = RENAMED[f"{module.__name__}.{old}"]
    with pytest.deprecated_call(match=f"{old} is deprecated; use {new} instead"):
        assert getattr(module, old) is getattr(module, new)


def test_import_of_old_name_warns_once_at_the_importing_line():
    with pytest.deprecated_call() as warnings:
        from kvd.client import NoAnswer
    assert NoAnswer is NoResponse
    assert [warning.filename for warning in warnings] == [__file__]


def test_star_import_provides_old_names():
    namespace = {}
    with pytest.deprecated_call():
        exec("from kvd.client import *", namespace)
    assert namespace["NoAnswer"] is NoResponse


@pytest.mark.parametrize("module", PUBLIC)
def test_unknown_module_attribute_is_an_error(module):
    assert not hasattr(module, "Nonsense")


def test_deprecated_keyword_argument_sets_the_renamed_field():
    with pytest.deprecated_call(match="use watch_idle_seconds") as warnings:
        assert Limits(silent_seconds=3) == Limits(watch_idle_seconds=3)
    assert [warning.filename for warning in warnings] == [__file__]


def test_deprecated_keyword_argument_works_with_attrs_evolve():
    with pytest.deprecated_call():
        assert attrs.evolve(Limits(), silent_seconds=3).watch_idle_seconds == 3


def test_old_attribute_reads_the_renamed_field():
    with pytest.deprecated_call(match="use ca_certificates"):
        assert TLS(b"pem").authorities == b"pem"


def test_deprecated_method_names_and_keyword_arguments_still_work():
    with InMemoryMember() as member:
        with pytest.deprecated_call(match="use isolate"):
            assert member.cut_off == member.isolate
        with (
            pytest.deprecated_call(match="use fsync_seconds"),
            pytest.raises(ValueError, match="-1"),
        ):
            member.slow_disk(sync_seconds=-1)


def test_deprecated_until_answered_method_works_with_its_deprecated_keywords():
    with InMemoryMember() as member:
        client = member.client()
        with pytest.deprecated_call() as warnings:
            retried = client.retries.until_answered(
                ask=lambda: client.set("/a", "1"), again=bool, until_seconds=0
            )
        assert len(warnings) == 4
        assert member.result_of(retried).node.value == "1"


def test_embedded_member_accepts_the_deprecated_name_of_its_exit_callback():
    statuses = []
    with pytest.deprecated_call(match="use on_exit"):
        Embedded(ended=statuses.append).end(78)
    assert statuses == [78]


def test_compatibility_page_lists_exactly_the_deprecated_python_names():
    import_module("kvd.testing.process")
    page = (Path(__file__).parents[2] / "docs/reference/stability.rst").read_text()
    section = page.partition(".. _renamed-python-names:")[2].partition(".. _")[0]
    listed = re.findall(r"\* - .*\n +- ``(\w+)``\n +- ``(\w+)``", section)
    renamed = {(old.rpartition(".")[2], new) for old, new in RENAMED.items()}
    assert set(listed) == renamed
