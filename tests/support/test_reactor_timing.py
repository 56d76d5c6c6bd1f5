"""Tests for the line counter on which other tests' limits rely."""

import gc

import pytest

from tests.support.reactor_timing import count_executed_lines


class Garbage:
    """An object that only the garbage collector can free, and that then runs code."""

    def __init__(self) -> None:
        self.cycle = self

    def __del__(self) -> None:
        self.cycle = None


@pytest.mark.source_only("counts lines of Python")
def test_line_count_excludes_code_that_the_garbage_collector_runs():
    def allocate_enough_for_a_collection() -> object:
        return list(map(list, [()] * 2 * gc.get_threshold()[0]))

    Garbage()
    assert count_executed_lines(allocate_enough_for_a_collection) == 1
    assert gc.isenabled()


def test_line_count_fails_on_the_native_build(monkeypatch):
    monkeypatch.setattr("tests.support.reactor_timing.is_compiled", lambda: True)
    with pytest.raises(RuntimeError, match="source_only"):
        count_executed_lines(lambda: None)
