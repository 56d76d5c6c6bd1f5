"""A Debian root for each release, with its users and machines."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.long.fresh.debian import (
    INSTALL_SECONDS,
    PACKAGES,
    PYTHON_PREFIX,
    RELEASES,
    FreshInstallReader,
    chroot,
    clean_debian,
)
from tests.long.fresh.machines import Machines
from tests.support import polling


@pytest.fixture(scope="module", params=RELEASES)
def root(request, tmp_path_factory) -> Path:
    """A Debian root with ``PACKAGES``, which the tests of one release share."""
    directory = tmp_path_factory.mktemp(request.param)
    root = clean_debian(request.param, PACKAGES, directory)
    # As in the base of the image, python3 is the version that kvd needs.
    (root / "usr/local/bin/python3").symlink_to(f"{PYTHON_PREFIX}/bin/python3")
    return root


@pytest.fixture
def newcomer(root, tmp_path, monkeypatch):
    monkeypatch.setattr(polling, "WAIT_TIMEOUT_SECONDS", INSTALL_SECONDS)
    instance: list[FreshInstallReader] = []

    def make(user: str, machine: Sequence[str] = ()) -> FreshInstallReader:
        enter = [*machine] or chroot(root, user)
        home = "/root" if user == "root" else f"/home/{user}"
        logs = tmp_path / f"reader{len(instance)}"
        logs.mkdir()
        instance.append(FreshInstallReader(root, enter, home, logs))
        return instance[-1]

    yield make
    for item in instance:
        item.kill()


@pytest.fixture
def machines(root, tmp_path):
    instance = Machines(root, tmp_path / "machines")
    try:
        instance.up()
        yield instance
    finally:
        instance.down()
