"""
Runs ``make test``, the README and the installation guide on a minimal Debian.

``make fresh`` runs this as root. It builds a root file system for each release with
``debootstrap``. It takes minutes, and needs the network and the default ports (2379,
12379 and so on).
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from threading import Event

import pytest

from tests.long.fresh.machines import Machines
from tests.long.fresh.runbook import follow_runbook
from tests.support import polling, releases
from tests.support.docs_runner import PORTS, DocsRunner
from tests.support.pages import ROOT, Commands, Line, steps
from tests.support.polling import until
from tests.support.servers import Implementation, Server, ServerLocation, missing_tools
from tests.support.terminals import BackgroundProcess, Terminal
from tests.support.variables import download_environment
from tests.support.writers import Writer, fill, stored_keys

RELEASES = ("trixie", "bookworm")
# All that make run and make test may need.
PREREQUISITES = "python3-venv,make,git,ca-certificates"
# The manual also uses curl and etcdctl, and the machines use systemd.
PACKAGES = f"{PREREQUISITES},curl,etcd-client,systemd-sysv,dbus"
# Pass on the variables that this machine needs to reach package servers.
PASSED = {
    *("PIP_CERT", "PIP_INDEX_URL", "SSL_CERT_FILE"),
    *("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"),
}
AUTHORITIES = "etc/ssl/certs/ca-certificates.crt"
AS_KVD = "setpriv --reuid kvd --regid kvd --clear-groups env"
INSTALL_SECONDS = 3600  # allows for a slow network and a busy CPU


class FreshInstallReader(DocsRunner):
    """
    Follows the documentation in a clean root file system, on the documented ports.

    :param enter: the command prefix that runs a command in that root.
    :param home: the user's home directory, which contains a clone of the project.
    """

    def __init__(self, root: Path, enter: list[str], home: str, logs: Path) -> None:
        self._enter = enter
        self._home = home
        self.directory = root / home[1:] / "kvd"
        self.ports = {port: port for port in PORTS}
        self.servers = []
        self.waiting = []
        self.environment = dict(os.environ)
        self._logs = count()
        self._log_directory = logs
        self.terminal = Terminal(root, self.environment, self._log(), self.shell())

    def shell(self) -> list[str]:
        passed = [
            f"{name}={text}"
            for name, text in download_environment().items()
            if name in PASSED
        ]
        fresh = [
            "env",
            "-i",
            f"--chdir={self._home}/kvd",
            "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
            f"HOME={self._home}",
            "LANG=C.UTF-8",
        ]
        return [*self._enter, *fresh, *passed, "bash"]

    def start(self, command: str, **environment: str) -> BackgroundProcess:
        running = self._run(Line(command), environment)
        self.servers.append(running)
        return running

    def _log(self) -> Path:
        return self._log_directory / f"log{next(self._logs)}"


def run(*command: object) -> None:
    subprocess.run(
        list(map(str, command)),
        check=True,
        stdout=subprocess.DEVNULL,
        env=download_environment(),
    )


def chroot(root: Path, user: str) -> list[str]:
    """
    Return the command prefix that runs a command in ``root`` as ``user``.

    Only that command sees the mounts. If one outlived a test, pytest would delete the
    host's devices along with the temporary directory.
    """
    script = 'mount --rbind /proc "$0/proc"; mount --rbind /dev "$0/dev"; exec "$@"'
    with_mounts = ["unshare", "--mount", "bash", "-ec", script, str(root)]
    return [*with_mounts, "chroot", f"--userspec={user}", str(root)]


def clean_debian(release: str, packages: str, root: Path) -> Path:
    """Create a minimal Debian root, with a clone for root and one for a user."""
    if os.geteuid() != 0 or missing_tools("debootstrap"):
        pytest.skip("needs root and debootstrap")
    run("debootstrap", "--variant=minbase", f"--include={packages}", release, root)
    shutil.copy(f"/{AUTHORITIES}", root / AUTHORITIES)
    # Debian's installer creates /etc/hosts, but debootstrap does not.
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n", encoding="utf-8")
    root.chmod(0o755)  # non-root users need access too
    run("chroot", root, "useradd", "--create-home", "--shell", "/bin/bash", "reader")
    for home in ("root", "home/reader"):
        run("git", "clone", "-q", ROOT, root / home / "kvd")
    run("chroot", root, "chown", "-R", "reader:", "/home/reader")
    return root


@pytest.fixture(scope="module", params=RELEASES)
def root(request, tmp_path_factory) -> Path:
    """A Debian root with ``PACKAGES``, which the tests of one release share."""
    directory = tmp_path_factory.mktemp(request.param)
    return clean_debian(request.param, PACKAGES, directory)


# The image is made of Debian 13, which is also the first release with etcd 3.5.
on_debian_13 = pytest.mark.parametrize(
    "root", ["trixie"], indirect=True, scope="module"
)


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


def test_readme_commands_work_for_a_non_root_user_on_a_fresh_debian_system(newcomer):
    newcomer("reader").follow(steps("README.rst"))


def test_install_guide_works_as_root(newcomer, root):
    reader = newcomer("root")
    for chapter in ("Installing the Debian package", "Adding certificates"):
        reader.follow(steps("docs/operations/installation.rst", chapter))
    # Run the systemd unit's command on a single machine.
    configuration = root / "etc/kvd/kvd.yml"
    text = configuration.read_text(encoding="utf-8")
    text = text.replace(",kvd2=http://kvd2:2380,kvd3=http://kvd3:2380", "")
    # The chroot shares the host's network, so do not listen on public addresses.
    text = text.replace("//0.0.0.0:", "//127.0.0.1:")
    configuration.write_text(text, encoding="utf-8")
    run("chroot", root, "install", "-d", "-o", "kvd", "-m", "700", "/var/lib/kvd")
    with open(root / "etc/hosts", "a", encoding="utf-8") as hosts:
        hosts.write("127.0.0.1 kvd1\n")
    reader.start(f"{AS_KVD} /opt/kvd/bin/kvd --config /etc/kvd/kvd.yml")
    reader.wait_ready()
    reader.type([Line("kvctl --api 2 set /installed yes", "yes\n")])
    assert reader.stop() == [0]
    reader.type([Line("apt-get purge -y kvd", "...\n")])
    assert not (root / "opt/kvd").exists()
    assert not configuration.exists()
    for left in ("var/lib/kvd/data/member", "etc/kvd/certificates/server.key"):
        assert (root / left).exists(), left


def test_disaster_recovery_guide_works(newcomer, machines, root):
    """Follows the recovery guide, with the package that the previous test built."""
    one, two, three = (newcomer("root", machines.enter(item)) for item in (1, 2, 3))
    (package,) = (root / "root/kvd/dist").glob("kvd_*.deb")
    for number, item in enumerate((one, two, three), 1):
        item.type(
            [
                Line(
                    "rm -rf /var/lib/kvd; printf '10.10.0.%s kvd%s\\n' 1 1 2 2 3 "
                    "3 > /etc/hosts"
                ),
                Line(f"apt-get install -y ./dist/{package.name}", "...\n"),
                Line(f"cp conf/machines-tls/kvd{number}.yml /etc/kvd/kvd.yml"),
                Line("echo 'audit-log: /var/log/kvd/audit.log' >> /etc/kvd/kvd.yml"),
                Line("echo 'enable-v2: false' >> /etc/kvd/kvd.yml"),
                Line("systemctl start --no-block kvd"),
            ]
        )
    for item in (one, two, three):
        item.type([Line("systemctl start kvd")])
    follow_runbook(one, two, three)


def test_timer_backs_up_a_moved_data_directory_and_the_guide_restores_it(
    newcomer, machines
):
    """The old directory stays behind, and other paths leave /var/lib/kvd as well."""
    guide = "docs/operations/disaster-recovery.rst"
    locate, _ = steps(guide, "Before you start")
    aside, _, use_nightly, restore = steps(guide, "Restoring a cluster")
    config, timer = "/etc/kvd/kvd.yml", "/etc/systemd/system/kvd-backup.timer.d"
    at_once = r"[Timer]\nOnActiveSec=1\nRandomizedDelaySec=0\nAccuracySec=1\n"
    host = newcomer("root", machines.enter(1))
    host.type(
        [
            Line("rm -rf /var/lib/kvd"),
            Line("apt-get install -y ./dist/kvd_*.deb", "...\n"),
            Line("systemctl start kvd"),
            Line("kvctl put place old", "OK\n"),
            Line("systemctl stop kvd"),
            Line("install -d -o kvd -g kvd -m 700 /data/etcd-1 /mnt/archive"),
            Line("cp -aT /var/lib/kvd/data /data/etcd-1"),
            Line(f"sed -i 's,^data-dir:.*,data-dir: /data/etcd-1,' {config}"),
            Line(f"sed -i 's|^listen-client.*|&,unix:///run/kvd/kvd.sock|' {config}"),
            Line(f"echo 'backup-url: file:///mnt/archive' >> {config}"),
            Line("systemctl start kvd"),
            Line("kvctl --endpoints unix:///run/kvd/kvd.sock put place new", "OK\n"),
            Line("kvctl backup verify file:///mnt/archive", "...\n"),
            Line(f"mkdir {timer} && printf '{at_once}' > {timer}/now.conf"),
            Line("systemctl daemon-reload && systemctl start kvd-backup.timer"),
            Line(
                "until compgen -G '/var/lib/kvd-backups/*Z' > /dev/null || "
                "systemctl is-failed -q kvd-backup; do sleep 1; done"
            ),
        ]
    )
    host.follow([locate, aside, use_nightly, restore])
    host.type([Line("kvctl get place --print-value-only", "new\n")])


@pytest.fixture
def earlier_package(newcomer):
    """
    Build the package of 27.2.2 with that release's scripts, but without native code.

    This must happen before the machines boot, because they have no Internet.
    """
    commit = releases.RELEASES["27.2.2"].commit
    newcomer("root").type(
        [
            Line(f"mkdir ~/earlier && git archive {commit} | tar -x -C ~/earlier"),
            Line("cd ~/earlier && make .venv/server.stamp", "...\n"),
            Line(".venv/bin/python -m pip wheel -q --no-deps -w wheel .", "...\n"),
            Line("bash tools/debian.sh .venv/bin/python wheel/*.whl", "...\n"),
        ]
    )
    return "~/earlier/dist/kvd_27.2.2~*.deb"


def test_upgrade_keeps_a_changed_data_dir_and_its_drop_in(
    earlier_package, newcomer, machines
):
    """dpkg must not ask about the edited file, because the member is down meanwhile."""
    config, drop_ins = "/etc/kvd/kvd.yml", "/etc/systemd/system/kvd.service.d"
    drop_in = r"[Service]\nReadWritePaths=/data/etcd-1\n"

    def install(package):
        return Line(f"apt-get install -y --allow-downgrades {package}", "...\n")

    def serves(value):
        return [
            Line(f"cmp edited.yml {config}"),
            Line("test $(systemctl is-active kvd) != inactive"),
            Line("systemctl start kvd"),
            Line("kvctl get place --print-value-only", f"{value}\n"),
        ]

    newcomer("root", machines.enter(1)).type(
        [
            Line("rm -rf /var/lib/kvd"),
            install(earlier_package),
            Line("systemctl start kvd"),
            Line("kvctl put place old", "OK\n"),
            Line("systemctl stop kvd"),
            Line("install -d -o kvd -g kvd -m 700 /data/etcd-1"),
            Line("cp -aT /var/lib/kvd/data /data/etcd-1"),
            Line(f"sed -i 's,^data-dir:.*,data-dir: /data/etcd-1,' {config}"),
            Line(f"cp {config} edited.yml"),
            Line(f"mkdir {drop_ins} && printf '{drop_in}' > {drop_ins}/data.conf"),
            Line("systemctl daemon-reload && systemctl start kvd"),
            Line("kvctl put place moved", "OK\n"),
            Line("systemctl start kvd-backup"),
            install("./dist/kvd_*.deb"),
            *serves("moved"),
            Line("kvctl put place upgraded", "OK\n"),
            Line("systemctl start kvd-backup"),
            Line(
                "kvctl backup verify $(ls -d /var/lib/kvd-backups/*Z | tail -n 1)",
                "...\n.../data/etcd-1...\n...\n",
            ),
            install(earlier_package),
            *serves("upgraded"),
            Line("kvctl put place downgraded", "OK\n"),
            install("./dist/kvd_*.deb"),
            *serves("downgraded"),
            # The guide's rollback, on a host that never had the earlier package.
            Line("apt-get purge -y kvd", "...\n"),
            install("./dist/kvd_*.deb"),
            Line(f"cp edited.yml {config} && systemctl start kvd"),
            install(f"-o Dpkg::Options::=--force-confold {earlier_package}"),
            *serves("downgraded"),
        ]
    )


def test_package_downgrade_restores_the_previous_version(newcomer, machines):
    """Also checks that an upgrade restarts a running member."""
    newer = (
        "dpkg-deb -R dist/kvd_*.deb newer && sed -i 's/^Version: .*/&.1/' "
        "newer/DEBIAN/control"
        " && echo '# changed' >> "
        "newer/opt/kvd/lib/python3*/site-packages/attr/__init__.py"
        " && dpkg-deb -Znone -b newer newer.deb"
    )
    goes_on = [
        Line("test $(systemctl is-active kvd) != inactive"),
        Line("systemctl start kvd"),
        Line("kvctl --api 2 get /runs", "yes\n"),
    ]
    newcomer("root", machines.enter(1)).type(
        [
            Line("rm -rf /var/lib/kvd"),
            Line("apt-get install -y ./dist/kvd_*.deb", "...\n"),
            Line("systemctl start kvd"),
            Line("kvctl --api 2 set /runs yes", "yes\n"),
            Line(newer, "...\n"),
            Line("apt-get install -y ./newer.deb", "...\n"),
            *goes_on,
            Line("dpkg --verify kvd", "... /opt/kvd/.../attr/__init__.py\n"),
            Line("apt-get install -y --allow-downgrades ./dist/kvd_*.deb", "...\n"),
            *goes_on,
            Line("dpkg --verify kvd"),
        ]
    )


def test_member_runs_again_after_a_package_fails_to_unpack(newcomer, machines):
    newcomer("root", machines.enter(1)).type(
        [
            Line("rm -rf /var/lib/kvd"),
            Line("apt-get install -y ./dist/kvd_*.deb", "...\n"),
            Line("head -c 1M dist/kvd_*.deb > truncated.deb"),
            Line("! dpkg -i truncated.deb", "...\n"),
            Line("test $(systemctl is-active kvd) = inactive"),
            Line("systemctl start kvd"),
            Line("! dpkg -i truncated.deb", "...\nUnpacking kvd ...\n...\n"),
            Line("test $(systemctl is-active kvd) != inactive"),
            Line("systemctl start kvd"),
            Line("kvctl put runs yes", "OK\n"),
        ]
    )


@pytest.fixture
def logrotate(newcomer):
    """Install logrotate before the machines boot, because they have no Internet."""
    install = "apt-get install -y --no-install-recommends logrotate"
    newcomer("root").type([Line(install, "...\n")])


@pytest.mark.usefixtures("logrotate")
def test_logrotate_works_before_and_after_the_package_is_removed(newcomer, machines):
    rotate = Line("logrotate --force /etc/logrotate.d/kvd")
    newcomer("root", machines.enter(1)).type(
        [
            Line("rm -rf /var/lib/kvd"),
            Line("apt-get install -y ./dist/kvd_*.deb", "...\n"),
            Line("echo 'log-outputs: /var/log/kvd/kvd.log' >> /etc/kvd/kvd.yml"),
            Line("systemctl start kvd"),
            Line("until test -s /var/log/kvd/kvd.log; do sleep 0.1; done"),
            rotate,
            Line("until test -e /var/log/kvd/kvd.log; do sleep 0.1; done"),
            Line("apt-get remove -y kvd", "...\n"),
            Line("test -s /var/log/kvd/kvd.log"),
            rotate,
        ]
    )


@on_debian_13
def test_dockerfile_commands_produce_a_healthy_server_on_a_fresh_debian_system(
    newcomer, root
):
    """
    Runs the Dockerfile's steps directly, since containers cannot be built everywhere.
    """
    text = (ROOT / "deploy" / "Dockerfile").read_text(encoding="utf-8")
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


def test_release_artifacts_can_be_installed(newcomer, root):
    """
    Installs the native wheel, source archive and Debian package of ``make release``.
    """
    instance = [item.parent for item in (ROOT / "dist").glob("*/SHA256SUMS")]
    if not instance:
        pytest.skip("there is no release in dist: make release")
    newest = max(instance, key=lambda folder: folder.stat().st_mtime)
    shutil.copytree(newest, root / "release", dirs_exist_ok=True)
    reader = newcomer("root")
    reader.type([Line("cd /release && sha256sum --quiet -c SHA256SUMS")])
    pip = (
        "python3 -m venv --clear /opt/kvd && /opt/kvd/bin/pip install -q --find-links ."
    )
    package = "./kvd_*~debian$(. /etc/os-release; echo $VERSION_ID)_*.deb"
    for install, compiled in (
        (f"{pip} txkvd", True),
        (f"{pip} ./txkvd-*-none-any.whl", False),
        (f"{pip} --no-binary txkvd txkvd", False),
        (f"rm -rf /opt/kvd; apt-get install -y {package}", True),
    ):
        reader.type([Line(install, "...\n")])
        running = reader.start("/opt/kvd/bin/kvd --data-dir /tmp/release.kvd")
        reader.wait_ready()
        assert (", compiled;" in running.output()) == compiled, install
        assert reader.stop() == [0]
    reader.type([Line("apt-get purge -y kvd", "...\n")])


@on_debian_13
def test_live_etcd_is_migrated_to_kvd_and_back(newcomer):
    """Follows the migration guide with etcd 3.5 and 100,000 keys."""
    # The Dockerfile's steps removed the apt package lists.
    install = "apt-get update && apt-get install -y etcd-server"
    newcomer("root").type([Line(install, "...\n")])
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
        for step in steps("docs/operations/migrating.rst", chapter):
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
