"""
A pytest plugin for runs on the native build (``docs/design/native-build.rst``).

It leaves out the tests that are marked ``source_only``, and fails any other test that
patches compiled code. Such a patch may have no effect, so the test would prove nothing.
"""

import pkgutil
import sys
from collections.abc import Iterator
from importlib.machinery import ExtensionFileLoader
from types import ModuleType

import pytest

STEP_SIZES = [
    pytest.param("small steps", marks=pytest.mark.source_only("patches compiled code")),
    "usual steps",
]
"""The parameters of a fixture that runs tests with patched and with real limits."""


def is_compiled_namespace(target: object) -> bool:
    """Return whether an object is one of kvd's compiled modules, or a class in one."""
    module = sys.modules.get(target.__module__) if isinstance(target, type) else target
    return (
        isinstance(module, ModuleType)
        and module.__name__.startswith("kvd.")
        and isinstance(module.__spec__.loader, ExtensionFileLoader)
    )


def _is_source_only(item: pytest.Item) -> bool:
    marker = item.get_closest_marker("source_only")
    if marker is not None and not marker.args:
        raise pytest.UsageError(f'{item.nodeid}: write source_only("the reason")')
    return marker is not None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if not _is_source_only(item)]


@pytest.fixture(autouse=True, scope="session")
def _reject_patches_of_compiled_code() -> Iterator[None]:
    set_attribute = pytest.MonkeyPatch.setattr

    def set_unless_compiled(patcher, target, *arguments, **options):
        owner = target
        if isinstance(target, str):
            owner = pkgutil.resolve_name(target.rpartition(".")[0])
        if is_compiled_namespace(owner):
            pytest.fail(
                f"{owner.__name__} is compiled, and may ignore a patch; use the real "
                'value, or mark the test with pytest.mark.source_only("the reason")'
            )
        set_attribute(patcher, target, *arguments, **options)

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(pytest.MonkeyPatch, "setattr", set_unless_compiled)
        yield
