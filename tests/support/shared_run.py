"""
A pytest plugin with which several processes share the test files, for ``make unit``.

Each process claims the next file when it has finished the previous one, so all of them
stay busy until the end. A process imports only the files that it has claimed. With
pytest-xdist, every worker would first import all files, which takes a tenth of the run.

A claim is a file in the ``--claims`` directory, which must be empty at the start.
"""

from collections.abc import Iterable
from itertools import zip_longest
from pathlib import Path

import pytest


class _ClaimableModule(pytest.Module):
    """A test file that seems empty, and is not imported, until it is claimed."""

    is_claimed = False

    def claim(self) -> bool:
        """Claim the file for this process, or return False if another one has it."""
        claim = self.config.getoption("claims") / self.nodeid.replace("/", ".")
        try:
            claim.touch(exist_ok=False)
        except FileExistsError:
            return False
        self.is_claimed = True
        return True

    def collect(self) -> Iterable[pytest.Item | pytest.Collector]:
        return super().collect() if self.is_claimed else []


_modules: list[_ClaimableModule] = []


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--claims", type=Path, help="a directory that all processes share")


def pytest_collectstart(collector: pytest.Collector) -> None:
    if isinstance(collector, _ClaimableModule) and collector not in _modules:
        _modules.append(collector)


def pytest_pycollect_makemodule(
    module_path: Path, parent: pytest.Collector
) -> pytest.Module:
    return _ClaimableModule.from_parent(parent, path=module_path)


def pytest_runtestloop(session: pytest.Session) -> bool:
    """Run the files that this process can claim, and show the progress of all."""
    terminal, shown = session.config.get_terminal_writer(), 0
    for number, module in enumerate(_modules, 1):
        if session.shouldfail or session.shouldstop:
            break
        if module.claim():
            _run(session, module)
            if (percent := 100 * number // len(_modules)) > shown:
                terminal.write(f" [{percent:3}%]\n", flush=True)
                shown = percent
    return True


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Let a process succeed even if the others have claimed all selected tests."""
    has_shared = not all(module.is_claimed for module in _modules)
    if has_shared and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK


def _run(session: pytest.Session, module: pytest.Module) -> None:
    config = session.config
    items = list(session.genitems(module))
    config.hook.pytest_collection_modifyitems(
        session=session, config=config, items=items
    )
    config.hook.pytest_collection_finish(session=session)
    session.testscollected += len(items)
    for item, following in zip_longest(items, items[1:]):
        config.hook.pytest_runtest_protocol(item=item, nextitem=following)
