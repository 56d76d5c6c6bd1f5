"""Tests for finding the mount that holds a path."""

import os

import pytest

from kvd.base.mount_table import MOUNTINFO, find_mount

MOUNTS = """\
1 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
2 1 0:2 / /run rw - tmpfs tmpfs rw
3 1 8:2 / /srv/my\\040data rw shared:2 master:3 - xfs /dev/sdb1 rw
4 1 0:4 / /mnt/données rw - tmpfs tmpfs rw
5 1 0:5 / /mnt/a\\134n\udcff rw - tmpfs tmpfs rw
6 1 0:6 / /srv/twice rw - tmpfs tmpfs rw
7 6 8:3 / /srv/twice rw - ext4 /dev/sdc1 rw
"""


@pytest.fixture
def mountinfo(tmp_path):
    (tmp_path / "mountinfo").write_bytes(os.fsencode(MOUNTS))
    return str(tmp_path / "mountinfo")


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/var/lib", "ext4"),
        ("/run", "tmpfs"),
        ("/run/kvd", "tmpfs"),
        ("/runner", "ext4"),
        ("/srv/my data/kvd", "xfs"),
        ("/srv/twice/x", "ext4"),
        ("/mnt/données/kvd", "tmpfs"),
        ("/mnt/a\\n\udcff", "tmpfs"),
    ],
)
def test_path_is_on_the_last_mount_at_its_nearest_mount_point(mountinfo, path, kind):
    assert find_mount(path, mountinfo).kind == kind


def test_symbolic_link_is_on_the_mount_of_its_target(mountinfo, tmp_path):
    (tmp_path / "link").symlink_to("/srv/my data")
    assert find_mount(tmp_path / "link/kvd", mountinfo).kind == "xfs"


def test_no_mount_is_found_without_a_mount_table(tmp_path):
    assert find_mount("/", str(tmp_path / "missing")) is None


def test_mount_table_of_this_machine_is_understood():
    assert find_mount("/proc/version", MOUNTINFO).kind == "proc"
