"""Creates real file systems on loop devices, and reads their devices' counters."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

JOURNALED_EXT4 = "ext4 with a journal"
PLAIN_EXT4 = "ext4 without a journal"
# Discarding would make the image sparse, and lazy initialization would add writes.
_EXT4 = ("mkfs.ext4", "-q", "-b4096", "-m0", "-Enodiscard,lazy_itable_init=0")
MKFS = {
    JOURNALED_EXT4: _EXT4,
    PLAIN_EXT4: (*_EXT4, "-O^has_journal"),
    "xfs": ("mkfs.xfs", "-q", "-K"),
    "btrfs": ("mkfs.btrfs", "-q", "-K"),
}
_FLUSHES_FIELD = 15  # Linux's Documentation/block/stat.rst


def format_image(image: Path, kind: str) -> None:
    """Create a file system in an existing file. ``kind`` is a key of ``MKFS``."""
    subprocess.run([*MKFS[kind], image], check=True, stdout=subprocess.DEVNULL)


@contextmanager
def mounted(image: Path, directory: Path) -> Iterator[Path]:
    """Mount an image on a loop device, which needs root."""
    directory.mkdir(exist_ok=True)
    subprocess.run(["mount", "-o", "loop", image, directory], check=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", directory], check=True)


def file_system_of(path: Path) -> str:
    """Return a path's type of file system, and for ext4 whether it has a journal."""
    journal = Path("/sys/fs/ext4", _block_device(path).name, "journal_task")
    if journal.exists():
        return PLAIN_EXT4 if journal.read_text() == "<none>\n" else JOURNALED_EXT4
    command = ["stat", "--file-system", "--format=%T", path]
    return subprocess.check_output(command, text=True).strip()


def is_on_loop_device(path: Path) -> bool:
    return (_block_device(path) / "loop").exists()


def count_flushes(path: Path) -> int:
    """Return the flushes of a path's disk so far, or 0 if it does not count them."""
    device = _block_device(path)
    if (device / "partition").exists():
        device = device.parent
    try:
        return int((device / "stat").read_text().split()[_FLUSHES_FIELD])
    except FileNotFoundError, IndexError:
        return 0


def _block_device(path: Path) -> Path:
    number = path.stat().st_dev
    return Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
