"""
Installs, upgrades and removes the packages of ``make release`` on a minimal Debian.

``make packages-debian12`` and ``make packages-debian13`` run this as root. The tests of
one Debian release share its root file system, and run in order.
"""

import shutil
import subprocess
import sys

import pytest

from kvd.store.membership.feature_level import NEWEST
from tests.long.fresh.debian import (
    AS_KVD,
    run,
)
from tests.long.fresh.runbook import follow_runbook, restore_nightly_backup
from tests.support import releases
from tests.support.pages import ROOT, Line, named_block


@pytest.fixture(autouse=True, scope="module")
def _release_files(root):
    """Copy this commit's release to /release, and its Debian package to the clone."""
    command = [sys.executable, "setup.py", "--version"]
    version = subprocess.check_output(command, cwd=ROOT, text=True).strip()
    built = ROOT / "dist" / version
    if not (built / "SHA256SUMS").exists():
        pytest.skip(f"there is no release in dist/{version}: make release")
    shutil.copytree(built, root / "release")
    script = (
        "cd /release && sha256sum --quiet -c SHA256SUMS && "
        "install -D -t ~root/kvd/dist kvd_*.deb"
    )
    run("chroot", root, "sh", "-c", script)


def test_install_guide_works_as_root(newcomer, root):
    guide = "docs/operations/installation.rst"
    reader = newcomer("root")
    reader.type([Line("apt-get install -y ./dist/kvd_*.deb", "...\n")])
    for name in ("create-certificates", "install-certificates", "configure"):
        reader.do(named_block(guide, name))
    # Run the systemd unit's command on a single machine, without TLS.
    configuration = root / "etc/kvd/kvd.yml"
    text = configuration.read_text()
    text = text.replace(",kvd2=http://kvd2:2380,kvd3=http://kvd3:2380", "")
    # The chroot shares the host's network, so do not listen on public addresses.
    text = text.replace("//0.0.0.0:", "//127.0.0.1:")
    configuration.write_text(text)
    run("chroot", root, "install", "-d", "-o", "kvd", "-m", "700", "/var/lib/kvd")
    with open(root / "etc/hosts", "a") as hosts:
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
    """Follows the recovery guide, with the certificates of the previous test."""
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
    restore_nightly_backup(host)
    host.type([Line("kvctl get place --print-value-only", "new\n")])


@pytest.fixture
def earlier_release():
    return releases.RELEASES[releases.PREVIOUS]


@pytest.fixture
def earlier_package(earlier_release, newcomer):
    """
    Build an earlier release's package with its own scripts, but without native code.

    This must happen before the machines boot, because they have no Internet.
    """
    version, commit, _ = earlier_release
    source = f"~/earlier-{version}"
    newcomer("root").type(
        [
            # Releases up to 27.2.6 need Debian's Python. Later ones find their own.
            Line("PATH=/usr/bin:$PATH"),
            Line(f"mkdir {source} && git archive {commit} | tar -x -C {source}"),
            Line(f"cd {source} && make .venv/server.stamp", "...\n"),
            Line(".venv/bin/python -m pip wheel -q --no-deps -w wheel .", "...\n"),
            # Compression would take more than a minute.
            Line("sed -i s/-Zxz/-Znone/ tools/debian.sh"),
            Line("bash tools/debian.sh .venv/bin/python wheel/*.whl", "...\n"),
        ]
    )
    return f"{source}/dist/kvd_{version}*.deb"


def install(package):
    return Line(f"apt-get install -y --allow-downgrades {package}", "...\n")


def serves(value):
    """Check that the member has restarted with the edited file and with its data."""
    return [
        Line("cmp edited.yml /etc/kvd/kvd.yml"),
        Line("test $(systemctl is-active kvd) != inactive"),
        Line("systemctl start kvd"),
        Line("kvctl get place --print-value-only", f"{value}\n"),
    ]


def test_upgrade_keeps_a_changed_data_dir_and_its_drop_in(
    earlier_release, earlier_package, newcomer, machines
):
    """dpkg must not ask about the edited file, because the member is down meanwhile."""
    config, drop_ins = "/etc/kvd/kvd.yml", "/etc/systemd/system/kvd.service.d"
    drop_in = r"[Service]\nReadWritePaths=/data/etcd-1\n"
    after_rollback = serves("upgraded")
    if earlier_release.feature_level < NEWEST:
        rejection = "install a newer kvd|format version"
        is_logged = f"journalctl -u kvd | grep -qE '{rejection}'"
        after_rollback = [
            Line(f'timeout 300 sh -c "until {is_logged}; do sleep 1; done"'),
            Line("! systemctl is-active --quiet kvd"),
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
            Line("systemctl stop kvd && cp -a /data/etcd-1 /data/before"),
            Line("systemctl start kvd"),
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
            *after_rollback,
            install("./dist/kvd_*.deb"),
            *serves("upgraded"),
            # The guide's rollback, on a host that never had the earlier package.
            Line("apt-get purge -y kvd", "...\n"),
            install("./dist/kvd_*.deb"),
            Line(f"cp edited.yml {config}"),
            Line("rm -r /data/etcd-1 && mv /data/before /data/etcd-1"),
            install(f"-o Dpkg::Options::=--force-confold {earlier_package}"),
            Line("systemctl start kvd"),
            *serves("moved"),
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
    command = "apt-get install -y --no-install-recommends logrotate"
    newcomer("root").type([Line(command, "...\n")])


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


def test_package_has_its_own_python_which_trusts_the_systems_cas(newcomer):
    script = (
        "import ssl, sys; "
        "print(sys.base_prefix, bool(ssl.create_default_context().get_ca_certs()))"
    )
    newcomer("root").type(
        [
            Line("apt-get install -y ./dist/kvd_*.deb", "...\n"),
            Line(f"env -i /opt/kvd/bin/python -c '{script}'", "/opt/kvd/python True\n"),
            Line("apt-get purge -y kvd", "...\n"),
            Line("test ! -e /opt/kvd"),
        ]
    )


def test_release_artifacts_can_be_installed(newcomer):
    """Installs both wheels, the source archive and the Debian package."""
    reader = newcomer("root")
    reader.type([Line("cd /release")])
    pip = "python3 -m venv --clear /opt/kvd && /opt/kvd/bin/pip install -q"
    for command, compiled in (
        (f"{pip} ./txkvd-*manylinux*.whl", True),
        (f"{pip} ./txkvd-*-none-any.whl", False),
        (f"{pip} ./txkvd-*.tar.gz", False),
        ("rm -rf /opt/kvd; apt-get install -y ./kvd_*.deb", True),
    ):
        reader.type([Line(command, "...\n")])
        running = reader.start("/opt/kvd/bin/kvd --data-dir /tmp/release.kvd")
        reader.wait_ready()
        assert (", compiled;" in running.output()) == compiled, command
        assert reader.stop() == [0]
    reader.type([Line("apt-get purge -y kvd", "...\n")])
