"""
Provides the file system that most users have: ext4 with a journal.

A file system without a journal hides the cost of extending or first writing to a file.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.table import BenchFailed
from tests.support.file_systems import (
    JOURNALED_EXT4,
    file_system_of,
    format_image,
    is_on_loop_device,
    mounted,
)

RESULTS = Path(__file__).parent / "results"
DATA_DIR_HELP = (
    "directory for the servers' data, on a real disk; by default, ext4 with a journal "
    "is created on a loop device if necessary"
)


def describe_disk(path: Path) -> str:
    """Return a path's file system, as the results name it."""
    return file_system_of(path) + ", on a loop device" * is_on_loop_device(path)


@contextmanager
def data_directory(chosen: Path | None, gibibytes: int) -> Iterator[Path]:
    """
    Yield a temporary directory for the servers' data.

    :param chosen: its parent, which is used whatever its file system.
    :param gibibytes: the size of the file system, if one has to be created.
    :raises BenchFailed: creating it failed.
    """
    parent = chosen or RESULTS
    parent.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        temporary = stack.enter_context(tempfile.TemporaryDirectory(dir=parent))
        directory = Path(temporary).resolve()
        if chosen is None and file_system_of(directory) != JOURNALED_EXT4:
            if os.geteuid():
                print(f"  only root can create {JOURNALED_EXT4}", file=sys.stderr)
            else:
                directory = _create_journaled(stack, gibibytes)
        yield directory


def _create_journaled(stack: ExitStack, gibibytes: int) -> Path:
    print(f"  creating {gibibytes} GiB of {JOURNALED_EXT4}", file=sys.stderr)
    # /tmp can be in memory.
    parent = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
    image = parent / "image"
    # In a sparse image, the first write to each block would be slower. That would favor
    # kvd, which overwrites its own zeros.
    fill = ["dd", "if=/dev/zero", f"of={image}", "bs=1M", f"count={gibibytes << 10}"]
    try:
        subprocess.run([*fill, "oflag=direct", "status=progress"], check=True)
        format_image(image, JOURNALED_EXT4)
        return stack.enter_context(mounted(image, parent / "disk"))
    except (OSError, subprocess.CalledProcessError) as error:
        raise BenchFailed(
            f"cannot create a file system ({error}); set --data-dir"
        ) from None
