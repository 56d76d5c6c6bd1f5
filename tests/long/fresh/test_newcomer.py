"""
Copies the commands of the README and the installation guide into a bare Debian.

``make fresh`` runs this as root. It needs the network and the default ports.
``tests/installation/test_documented_ways.py`` has the ways to install that are quick.
"""

from pathlib import Path

import pytest

from tests.long.fresh.debian import (
    AS_KVD,
    INSTALL_SECONDS,
    RELEASES,
    FreshInstallReader,
    bare_debian,
    chroot,
)
from tests.support import polling
from tests.support.pages import Line, named_block, steps

GUIDE = "docs/operations/installation.rst"
CLONE = "/home/reader/kvd"
# Each native build takes minutes, and the package's test compiles on both releases.
on_debian_13 = pytest.mark.parametrize(
    "root", ["trixie"], indirect=True, scope="module"
)


@pytest.fixture(scope="module", params=RELEASES)
def root(request, tmp_path_factory) -> Path:
    """A Debian root in which only the README's first commands have run."""
    directory = tmp_path_factory.mktemp(request.param)
    root = bare_debian(request.param, "ca-certificates", directory)
    script = named_block("README.rst", "prerequisites").text
    (root / "root/prerequisites.sh").write_text(script)
    logs = tmp_path_factory.mktemp("prerequisites")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(polling, "WAIT_TIMEOUT_SECONDS", INSTALL_SECONDS)
        administrator = FreshInstallReader(root, chroot(root, "root"), "/root", logs)
        try:
            administrator.type([Line("bash -e ~/prerequisites.sh", "...\n")])
        finally:
            administrator.kill()
    return root


@pytest.fixture
def reader(newcomer):
    """A user in a new virtual environment."""
    reader = newcomer("reader")
    reader.type([Line("rm -rf ~/kvd-env")])
    reader.do(named_block(GUIDE, "environment"))
    return reader


def check_member(reader, programs: str, *, is_native: bool, prefix: str = "") -> None:
    """Write a key to a member that runs outside the clone."""
    start = f"{programs}/kvd --data-dir $({prefix} mktemp -d)/data"
    running = reader.start(f"{prefix} env --chdir=/ {start}")
    reader.wait_ready()
    reader.type([Line(f"{programs}/kvctl put greeting hello", "OK\n")])
    assert (", compiled;" in running.output()) == is_native
    assert reader.stop() == [0]


def test_readme_commands_work_for_a_non_root_user(newcomer):
    newcomer("reader").follow(steps("README.rst"))


def test_pip_installs_a_clone(reader):
    from_clone, _ = named_block(GUIDE, "source").lines
    reader.type([from_clone])
    check_member(reader, "~/kvd-env/bin", is_native=False)


def test_pip_installs_a_git_url(reader):
    _, from_url = named_block(GUIDE, "source").lines
    reader.type([Line(f"cd && URL=file://{CLONE}"), from_url])
    check_member(reader, "~/kvd-env/bin", is_native=False)


def test_pipx_installs_a_wheel(reader, newcomer):
    newcomer("root").type([Line("apt-get install -y pipx", "...\n")])
    with_pipx, _ = named_block(GUIDE, "tools").lines
    build = f"cd $(mktemp -d) && pip wheel -q --no-deps {CLONE}"
    name_as_native = "w=$(ls *.whl) && cp $w ${w/-any./-manylinux2014_$(uname -m).}"
    reader.type(
        [Line(build, "...\n"), Line(name_as_native), Line("deactivate"), with_pipx]
    )
    check_member(reader, "~/.local/bin", is_native=False)


@on_debian_13
def test_pip_installs_the_native_build(reader):
    reader.do(named_block(GUIDE, "native"))
    check_member(reader, "~/kvd-env/bin", is_native=True)


@on_debian_13
def test_native_build_for_systemd_runs_as_the_user_kvd(newcomer, root):
    administrator = newcomer("root")
    administrator.do(named_block("docs/operations/systemd.rst", "install"))
    # The unit hides /home and /root from the member.
    interpreter = Line("realpath /opt/kvd/bin/python", "/opt/python/bin/python3...\n")
    administrator.type([interpreter])
    assert (root / "etc/systemd/system/kvd.service").exists()
    check_member(administrator, "/opt/kvd/bin", is_native=True, prefix=AS_KVD)
