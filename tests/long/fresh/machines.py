"""
Three networked systemd containers, built from namespaces over one Debian root.

Each machine writes to its own overlay directory, which is all that remains after it is
shut down.
"""

import os
import subprocess
from pathlib import Path

from tests.support.lan import HOSTS, Lan
from tests.support.polling import until

# The arguments are the root, the machine's directory and its name. systemd needs its
# own cgroup and a minimal set of devices.
_BOOT = r"""
set -e
lower=$1 folder=$2 name=$3 root=$2/root
mkdir -p "$folder"/{upper,work,root}
hostname "$name"
mount -t overlay \
    -o "lowerdir=$lower,upperdir=$folder/upper,workdir=$folder/work" overlay "$root"
mount -t proc proc "$root/proc"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
for each in dev run tmp; do mount -t tmpfs "$each" "$root/$each"; done
chmod 755 "$root"/{dev,run}
while read -r device major minor; do
    mknod -m 666 "$root/dev/$device" c "$major" "$minor"
done <<< $'null 1 3\nzero 1 5\nfull 1 7\nrandom 1 8\nurandom 1 9\ntty 5 0'
mkdir "$root"/dev/{shm,pts}
mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
rm -f "$root"/etc/systemd/system/*.wants/*
ln -sf /lib/systemd/system/multi-user.target "$root/etc/systemd/system/default.target"
cd "$root"
mkdir -p before
pivot_root . before
umount -l /before
exec env -i container=lxc PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    /lib/systemd/systemd --show-status=0
"""


class Machines:
    """
    Machines 1, 2 and 3, with the host names kvd1, kvd2 and kvd3.

    :param root: the root file system that they share.
    :param folder: the parent of each machine's overlay directory.
    """

    def __init__(self, root: Path, directory: Path) -> None:
        self._root = root
        self._directory = directory
        self._lan = Lan()
        self._machines: dict[int, subprocess.Popen[bytes]] = {}

    def up(self) -> None:
        """Boot the machines, and wait until systemd responds on each."""
        self._lan.up()
        for number in HOSTS:
            group = self._cgroup_path(number)
            group.mkdir()
            self._machines[number] = subprocess.Popen(
                [
                    *("bash", "-c", 'echo $$ > "$0"/cgroup.procs; exec "$@"', group),
                    *("nsenter", f"--net=/run/netns/{self._lan.host(number)}"),
                    *("unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup"),
                    *("--fork", "--kill-child", "bash", "-c", _BOOT, "boot"),
                    *(self._root, self._directory / f"kvd{number}", f"kvd{number}"),
                ],
                stdin=subprocess.DEVNULL,
            )
        for number in HOSTS:
            until(lambda number=number: self._is_booted(number), lambda: f"kvd{number}")

    def enter(self, number: int) -> list[str]:
        """Return the command prefix that runs a command inside a machine."""
        process_id = self._machines[number].pid
        children = Path(f"/proc/{process_id}/task/{process_id}/children").read_text()
        kinds = ("mount", "uts", "ipc", "net", "pid", "cgroup")
        return ["nsenter", f"--target={children.strip()}", *(f"--{x}" for x in kinds)]

    def down(self) -> None:
        """Shut the machines down, whatever state they are in."""
        for number, machine in self._machines.items():
            machine.kill()
            machine.wait()
            until(lambda number=number: self._is_gone(number), lambda: f"kvd{number}")
        self._lan.down()

    def _is_booted(self, number: int) -> bool:
        pending = [*self.enter(number), "systemctl", "is-system-running"]
        output = subprocess.run(pending, capture_output=True, check=False).stdout
        return output.strip() in {b"running", b"degraded"}

    def _cgroup_path(self, number: int) -> Path:
        """Return the path of a machine's cgroup (version 2)."""
        mounts = map(str.split, Path("/proc/mounts").read_text().splitlines())
        directory = next(where for _, where, kind, *_ in mounts if kind == "cgroup2")
        return Path(directory, self._lan.host(number))

    def _is_gone(self, number: int) -> bool:
        """Remove a machine's cgroup. Return False while it still has processes."""
        try:
            for directory, _, _ in os.walk(self._cgroup_path(number), topdown=False):
                os.rmdir(directory)
        except OSError:
            return False
        return True
