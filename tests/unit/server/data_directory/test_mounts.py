"""A member notices that the disk of its data directory is not mounted."""

import os
import pwd
import shutil
from types import SimpleNamespace

import pytest
from twisted.internet.testing import MemoryReactorClock

from kvd.config import Config
from kvd.errors import ConfigError
from kvd.server.data_directory.mounts import MountCheck, find_notes_directory
from kvd.server.service import KvdService


class Machine:
    """A directory tree with its own ``fstab`` and ``mountinfo``."""

    def __init__(self, root):
        self.root = root
        self.disk = root / "my disk"
        self.data = self.disk / "kvd"
        self.notes = root / "home/mounts"
        self.unmount_all()

    def unmount_all(self):
        self._lines = ["1 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw"]

    def mount(self, point, device="8:2", kind="ext4", root="/", parent=1, options="rw"):
        number = len(self._lines) + 1
        fields = f"{number} {parent} {device} {escape(root)} {escape(point)}"
        self._lines.append(f"{fields} rw - {kind} none {escape(options)}")

    def bind_onto_itself(self, point, options="rw"):
        """Mount a directory, or a nested subvolume, of the root disk where it is."""
        self.mount(point, device="8:1", root=point, options=options)

    def list_in_fstab(self, point, kind="ext4", device="/dev/sdb", options="nofail"):
        line = f"{escape(device)} {escape(point)}/ {kind}\t{escape(options)}"
        with (self.root / "fstab").open("a") as file:
            file.write(f"\n{line}\n")

    def check(self, data=None):
        (self.root / "mountinfo").write_text("\n".join(self._lines) + "\n")
        files = (str(self.root / name) for name in ("fstab", "mountinfo", "machine-id"))
        return MountCheck(str(data or self.data), self.notes, *files)

    def become(self, machine_id):
        (self.root / "machine-id").write_text(machine_id)

    def run_on_disk(self, **mount):
        """Run a member on the mounted disk, and boot again without that disk."""
        self.mount(self.disk, **mount)
        self.check().remember()
        self.unmount_all()


def escape(path):
    return str(path).replace(" ", r"\040")


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path.resolve())


def test_mount_in_fstab_is_expected(machine):
    machine.list_in_fstab(machine.disk)
    assert f"remove {machine.disk} from" in machine.check().why_not_new()
    machine.mount(machine.disk)
    assert not machine.check().why_not_new()


def test_mount_under_which_a_member_ran_is_expected_until_its_note_is_deleted(machine):
    machine.run_on_disk()
    (note,) = machine.notes.iterdir()
    assert machine.check().why_not_new().endswith(f"delete {note}")
    note.unlink()
    assert not machine.check().why_not_new()


def test_error_names_both_the_line_and_the_note(machine):
    machine.run_on_disk()
    machine.list_in_fstab(machine.disk)
    assert "fstab and delete" in machine.check().why_not_new()


@pytest.mark.parametrize("listed", ["link", "my disk"])
@pytest.mark.parametrize("used", ["link", "my disk"])
def test_symbolic_link_does_not_hide_a_missing_mount(machine, listed, used):
    (machine.root / "link").symlink_to(machine.disk)
    machine.list_in_fstab(machine.root / listed)
    data = machine.root / used / "kvd"
    assert machine.check(data).why_not_new()
    machine.mount(machine.disk)
    assert not machine.check(data).why_not_new()


def test_read_write_path_of_a_systemd_unit_is_not_taken_for_the_disk(machine):
    machine.mount(machine.disk)
    machine.mount(machine.data, root="/kvd", parent=2)
    machine.check().remember()
    assert not machine.check().why_not_new()
    machine.unmount_all()
    machine.mount(machine.data, device="8:1", root=machine.data)
    assert f"{machine.disk} is not mounted" in machine.check().why_not_new()


def test_bind_mount_in_fstab_counts_as_mounted(machine):
    machine.list_in_fstab(machine.disk, kind="none", device="/srv")
    machine.mount(machine.disk, device="8:1", root="/srv")
    assert not machine.check().why_not_new()


@pytest.mark.parametrize("source", ["my disk", "link"])
def test_directory_that_fstab_binds_onto_itself_may_start_empty(machine, source):
    machine.disk.mkdir()
    (machine.root / "link").symlink_to(machine.disk)
    machine.list_in_fstab(machine.disk, "none", machine.root / source, "bind,nosuid")
    machine.bind_onto_itself(machine.disk)
    assert not machine.check().why_not_new()


def test_bind_onto_itself_in_fstab_does_not_excuse_the_disk_below_it(machine):
    machine.list_in_fstab(machine.disk)
    machine.list_in_fstab(machine.disk, "none", machine.disk, "bind,nosuid")
    machine.bind_onto_itself(machine.disk)
    assert "is not mounted" in machine.check().why_not_new()


def test_bind_of_another_directory_is_expected(machine):
    machine.disk.mkdir()
    machine.list_in_fstab(machine.disk, "none", machine.root, "bind")
    assert "is not mounted" in machine.check().why_not_new()


NESTED = "rw,subvolid=257,subvol=/@/my disk"


@pytest.mark.parametrize(
    "options",
    [
        "subvol=@/my disk",
        "noatime,subvol=/@/my disk/",
        "subvolid=257,compress=zstd",
        "subvolid=257,subvol=/@/my disk",
    ],
)
def test_nested_subvolume_in_fstab_counts_once_it_is_mounted(machine, options):
    machine.list_in_fstab(machine.disk, "btrfs", options=options)
    machine.bind_onto_itself(machine.data, NESTED)
    assert "is not mounted" in machine.check().why_not_new()
    machine.bind_onto_itself(machine.disk, NESTED)
    assert not machine.check().why_not_new()


@pytest.mark.parametrize(
    "options", ["nofail", "subvol=kvd", "subvol=257", "subvolid=257,subvol=/kvd"]
)
def test_bind_inside_a_nested_subvolume_is_not_taken_for_the_disk(machine, options):
    machine.list_in_fstab(machine.disk, "btrfs", options=options)
    machine.bind_onto_itself(machine.disk, NESTED)
    assert "is not mounted" in machine.check().why_not_new()


@pytest.mark.parametrize("name", ["a\rb", "a\fb", "a\vb", "a\x1cb"])
def test_mount_point_may_contain_a_control_character(machine, name):
    point = machine.root / name
    machine.list_in_fstab(point)
    assert machine.check(point / "kvd").why_not_new()
    machine.mount(point)
    assert not machine.check(point / "kvd").why_not_new()
    assert not machine.check().why_not_new()


@pytest.mark.parametrize(
    ("text", "is_expected"),
    [
        ("\ufeff/dev/sdb\t{}  ext4\r\n", True),
        ("\ufeff#/dev/sdb {} ext4\r\n", False),
        ("none {} tmpfs\r\n", False),
        ("/dev/sdb {}\\000 ext4\n\\000 /\\000 none bind\n", False),
        ("/dev/sdb my\\040disk ext4\n", False),
    ],
)
def test_unusual_fstab_is_understood(machine, monkeypatch, text, is_expected):
    monkeypatch.chdir(machine.root)
    (machine.root / "fstab").write_text(text.format(escape(machine.disk)))
    assert bool(machine.check().why_not_new()) == is_expected


def test_note_binds_only_its_own_machine_in_a_shared_home(machine):
    machine.become("a" * 32)
    machine.run_on_disk()
    machine.become("b" * 32)
    assert not machine.check().why_not_new()
    machine.become("a" * 32)
    assert "is not mounted" in machine.check().why_not_new()


def test_note_from_before_the_machine_had_an_id_counts_until_it_is_replaced(machine):
    machine.run_on_disk()
    machine.become("a" * 32)
    assert "is not mounted" in machine.check().why_not_new()
    machine.run_on_disk()
    machine.become("b" * 32)
    assert not machine.check().why_not_new()


def test_note_outlasts_a_machine_id_that_changes_at_each_boot(machine):
    def boot(machine_id):
        machine.become(machine_id)
        machine.mount(machine.root / "machine-id", "0:9", "tmpfs", "/machine-id")

    boot("a" * 32)
    machine.run_on_disk()
    boot("b" * 32)
    assert "is not mounted" in machine.check().why_not_new()


def test_replaced_disk_and_second_directory_may_start_empty(machine):
    machine.run_on_disk()
    assert not machine.check(machine.root / "clone/kvd").why_not_new()
    machine.mount(machine.disk, device="8:3")
    assert not machine.check().why_not_new()
    assert not machine.check(machine.disk / "second").why_not_new()


def test_disk_of_its_own_below_a_stale_fstab_line_may_start_empty(machine):
    machine.list_in_fstab(machine.disk)
    machine.mount(machine.data)
    assert not machine.check().why_not_new()


@pytest.mark.parametrize("line", [{"kind": "tmpfs"}, {"device": "#/dev/sdb"}])
def test_comments_and_volatile_mounts_in_fstab_are_not_expected(machine, line):
    machine.list_in_fstab(machine.disk, **line)
    assert not machine.check().why_not_new()


@pytest.mark.parametrize(
    "mount", [{"kind": "tmpfs"}, {"device": "8:1", "root": "/srv"}]
)
def test_volatile_disk_and_root_disk_get_no_note(machine, mount):
    machine.run_on_disk(**mount)
    assert not machine.notes.exists()


def test_disk_that_holds_the_home_directory_gets_no_note(machine):
    machine.notes = machine.disk / "home/mounts"
    machine.run_on_disk()
    assert not machine.notes.exists()


@pytest.mark.parametrize("has_home", [False, True])
def test_missing_or_unwritable_home_only_disables_the_notes(machine, has_home):
    machine.notes.parent.touch()
    if not has_home:
        machine.notes = None
    machine.run_on_disk()
    assert not machine.check().why_not_new()


def test_machine_without_a_mount_table_is_not_checked(machine):
    machine.list_in_fstab(machine.disk)
    check = machine.check()
    (machine.root / "mountinfo").unlink()
    check.remember()
    assert not check.why_not_new()


@pytest.mark.parametrize("is_moved_back", [False, True])
def test_data_under_the_mount_point_is_rejected_if_the_disk_was_used_since(
    machine, is_moved_back
):
    (machine.data / "member").mkdir(parents=True)
    (machine.data / "member/identity").touch()
    machine.run_on_disk()
    (note,) = machine.notes.iterdir()
    used_ns = (machine.data / "member").stat().st_ctime_ns + (
        -1
    ) ** is_moved_back * 10**9
    os.utime(note, ns=(used_ns, used_ns))
    if not is_moved_back:
        with pytest.raises(ConfigError, match="older data instead, delete"):
            machine.check().why_not_new()
        shutil.rmtree(machine.data)
    assert "is not mounted" in machine.check().why_not_new()


def test_each_start_on_the_disk_outdates_the_data_under_its_mount_point(machine):
    machine.run_on_disk()
    (note,) = machine.notes.iterdir()
    # The files are moved back for a while, and then onto the disk again.
    (machine.data / "member").mkdir(parents=True)
    (machine.data / "member/identity").touch()
    assert "is empty" in machine.check().why_not_new()
    wait_for_a_later_file_time(machine.data / "member", machine.root / "clock")
    machine.run_on_disk()
    with pytest.raises(ConfigError, match=f"older data instead, delete {note}"):
        machine.check().why_not_new()


def wait_for_a_later_file_time(changed, probe):
    """Wait for the next tick of the file system's clock."""
    probe.touch()
    while probe.stat().st_mtime_ns <= changed.stat().st_ctime_ns:
        probe.touch()


@pytest.fixture
def homes(tmp_path, monkeypatch):
    """Give the variables and the password database different directories."""
    monkeypatch.setenv("XDG_STATE_HOME", f"{tmp_path}/state")
    monkeypatch.setenv("HOME", f"{tmp_path}/home")
    account = SimpleNamespace(pw_dir=f"{tmp_path}/account")
    monkeypatch.setattr(pwd, "getpwuid", lambda _: account)
    return tmp_path


def test_notes_follow_the_variables_and_then_the_account(homes, monkeypatch):
    assert find_notes_directory() == homes / "state/kvd/mounts"
    monkeypatch.setenv("XDG_STATE_HOME", "relative")
    assert find_notes_directory() == homes / "home/.local/state/kvd/mounts"
    monkeypatch.setenv("HOME", "/nonexistent")
    assert find_notes_directory() == homes / "account/.local/state/kvd/mounts"


@pytest.mark.usefixtures("homes")
def test_member_that_has_changed_its_user_leaves_other_homes_alone(monkeypatch):
    other = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other)
    assert find_notes_directory() is None


def test_embedded_member_keeps_no_notes(homes):
    config = Config(data_dir=str(homes / "data"))
    service = KvdService(reactor=MemoryReactorClock(), config=config)
    assert service._create_mount_check() == MountCheck(config.data_dir, None)


@pytest.mark.parametrize("exists", [False, True])
def test_rejected_start_creates_nothing_under_the_mount_point(machine, exists):
    machine.list_in_fstab(machine.disk)
    if exists:
        machine.data.mkdir(parents=True)
    with pytest.raises(ConfigError, match="is not mounted"):
        first_service(machine)


@pytest.mark.parametrize(
    "options", [{"initial_cluster_state": "existing"}, {"autopilot": True}]
)
def test_member_that_may_join_starts_without_its_disk(machine, options):
    machine.list_in_fstab(machine.disk)
    assert first_service(machine, **options).name == "process"


def test_directory_with_files_is_opened_before_it_is_judged(machine):
    machine.list_in_fstab(machine.disk)
    (machine.data / "member").mkdir(parents=True)
    assert first_service(machine).name == "process"


def first_service(machine, **options):
    """Return the first service of a member, which precedes all that create files."""
    config = Config(data_dir=str(machine.data), **options)
    service = KvdService(reactor=MemoryReactorClock(), config=config)
    service._create_mount_check = machine.check
    return next(service._create_services())
