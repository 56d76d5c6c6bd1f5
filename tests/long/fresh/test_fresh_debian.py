"""
Runs ``make test``, the builds and the migration guide on a minimal Debian.

``make fresh`` runs this as root. It builds a root file system for each release with
``debootstrap``. It takes minutes, and needs the network and the default ports (2379,
12379 and so on). ``test_packages.py`` has the tests of the packages, and
``test_newcomer.py`` follows the README.
"""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from tests.long.fresh.debian import (
    AS_KVD,
    INSTALL_SECONDS,
    PREREQUISITES,
    RELEASES,
    FreshInstallReader,
    chroot,
    clean_debian,
)
from tests.support import polling
from tests.support.pages import ROOT, Commands, Line, named_block, steps
from tests.support.polling import until
from tests.support.servers import Implementation, Server, ServerLocation
from tests.support.writers import Writer, fill, stored_keys

# The image is made of Debian 13, which is also the first release with etcd 3.5.
on_debian_13 = pytest.mark.parametrize(
    "root", ["trixie"], indirect=True, scope="module"
)


@pytest.mark.parametrize("release", RELEASES)
def test_make_run_and_make_test_need_only_the_prerequisites(
    release, tmp_path, monkeypatch
):
    monkeypatch.setattr(polling, "WAIT_TIMEOUT_SECONDS", INSTALL_SECONDS)
    root = clean_debian(release, PREREQUISITES, tmp_path / release)
    reader = FreshInstallReader(root, chroot(root, "reader"), "/home/reader", tmp_path)
    try:
        reader.start("make run")
        reader.wait_ready()
        assert str(root) not in Path("/proc/mounts").read_text()
        reader.type([Line(".venv/bin/kvctl put greeting hello", "OK\n")])
        reader.end("make run")
        reader.type([Line("make test", "...\nmake test passed...\n")])
        reader.start("make run")
        reader.wait_ready()
        reader.type([Line(".venv/bin/kvctl get greeting", "greeting\nhello\n")])
    finally:
        reader.kill()


def test_install_guide_builds_a_package_from_a_clone(newcomer):
    build = named_block("docs/operations/installation.rst", "build-package")
    reader = newcomer("root")
    reader.do(build)
    running = reader.start("kvd --data-dir /tmp/built.kvd")
    reader.wait_ready()
    assert ", compiled;" in running.output()
    assert reader.stop() == [0]
    reader.type([Line("apt-get purge -y kvd", "...\n")])


@on_debian_13
def test_dockerfile_commands_produce_a_healthy_server_on_a_fresh_debian_system(
    newcomer, root
):
    """
    Runs the Dockerfile's steps directly, since containers cannot be built everywhere.
    """
    text = (ROOT / "deploy" / "Dockerfile").read_text()
    text = text.replace("\\\n", "")
    reader = newcomer("root")
    reader.type([Line("userdel kvd 2> /dev/null; rm -rf /opt/kvd /var/lib/kvd")])
    # The image's base has no systemd, whose group takes the ID that kvd needs.
    reader.type([Line("groupmod --gid 899 systemd-journal")])
    for line in text.splitlines():
        word, _, step = line.partition(" ")
        if word == "COPY" and not step.startswith("--from"):
            parent = step.split()[-1].rpartition("/")[0]
            reader.type([Line(f"(cd ~/kvd && mkdir -p {parent} && cp -r {step})")])
        elif word == "WORKDIR":
            reader.type([Line(f"mkdir -p {step} && cd {step}")])
        elif word == "ARG":
            reader.type([Line(f"export {step}")])
        elif word == "RUN":
            reader.type([Line(step, "...\n")])
    # This chroot also shares the host's network.
    variables = " ".join(re.findall(r"\bKVD_\w+=\S+", text)).replace(
        "//0.0.0.0:", "//127.0.0.1:"
    )
    running = reader.start(f"{AS_KVD} {variables} /opt/kvd/bin/kvd")
    reader.wait_ready()
    assert ", compiled;" in running.output()
    (check,) = re.findall(r"^HEALTHCHECK .*CMD (.*)$", text, re.MULTILINE)
    reader.type([Line(f"({check})")])
    assert reader.stop() == [0]


@on_debian_13
def test_live_etcd_is_migrated_to_kvd_and_back(newcomer):
    """Follows the migration guide with etcd 3.5 and 100,000 keys."""
    newcomer("root").type([Line("apt-get install -y etcd-server", "...\n")])
    reader = newcomer("reader")
    reader.type([Line("make .venv/server.stamp", "...\n")])
    # The guide says to delete the data of a cluster that was started earlier.
    reader.type([Line("rm -rf etcd-?.kvd")])
    linked = "ln -sf /home/reader/kvd/.venv/bin/{kvd,kvctl} /usr/bin"
    newcomer("root").type([Line(linked)])
    follow_migration_guide(reader, 100_000)


def follow_migration_guide(reader: FreshInstallReader, number: int) -> None:
    """Migrate to kvd and back, with ``number`` keys and some active clients."""
    old, new = (
        Server(Implementation.ETCD, ServerLocation(reader.directory, port, 0), {})
        for port in (2379, 12379)
    )
    ways = [(old, new), (new, old)]
    for chapter in ("Migrating the data", "Back to etcd"):
        for step in steps("docs/operations/live-migration.rst", chapter):
            if not isinstance(step, Commands) or "kvctl move" not in str(step):
                reader.do(step)
                continue
            for line in step.lines:
                if "kvctl move" not in line.command:
                    reader.type([line])
                    continue
                source, target = ways.pop(0)
                if source is old:
                    fill(old, number)
                said = run_migration(reader, line.command, source)
                assert "the switchover took" in said
                keys = stored_keys(source)
                assert len(keys) > number
                assert stored_keys(target) == keys
    assert not ways


def run_migration(reader: FreshInstallReader, command: str, source: Server) -> str:
    """
    Run a migration command, stop the writers when prompted, and return its output.
    """
    writers = [Writer([source]) for _ in range(4)]
    before = len(reader.terminal.log.read_bytes())
    exited = Event()

    def has_prompted() -> bool:
        return b"stop all clients" in reader.terminal.log.read_bytes()[before:]

    def stop() -> None:
        until(lambda: has_prompted() or exited.is_set())
        for writer in writers:
            writer.stop()

    with ThreadPoolExecutor(1) as beside:
        stopping = beside.submit(stop)
        said = reader.terminal.type(command)
        exited.set()
        assert reader.terminal.status == 0, said
        stopping.result()
    assert has_prompted(), said
    return said
