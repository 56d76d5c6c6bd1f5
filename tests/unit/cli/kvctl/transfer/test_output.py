"""Outputs that name a descriptor, which must be written in place."""

import os
import pty

import pytest

from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.output import is_stream, open_output
from tests.unit.cli.kvctl.fake_transport import make_context


def write_to(path, data=b"new\n"):
    with open_output(make_context("export -"), str(path)) as write:
        write(data)


@pytest.fixture(params=["wb", "ab"])
def log(request, tmp_path):
    """A file to which a shell has redirected a descriptor."""
    with open(tmp_path / "log", request.param, buffering=0) as file:
        os.set_inheritable(file.fileno(), True)
        file.write(b"before\n")
        yield file


@pytest.mark.parametrize(
    "form",
    ["/dev/fd/{}", "/proc/self/fd/{}", "/proc/thread-self/fd/{}", "/dev/../dev/fd/{}/"],
)
def test_descriptor_keeps_its_file_and_position(log, tmp_path, form):
    write_to(form.format(log.fileno()))
    log.write(b"after\n")
    assert (tmp_path / "log").read_bytes() == b"before\nnew\nafter\n"


def test_link_to_a_descriptor_is_a_stream(log, tmp_path):
    (tmp_path / "first").symlink_to("second")
    (tmp_path / "second").symlink_to(f"/dev/fd/{log.fileno()}")
    write_to(tmp_path / "first")
    assert (tmp_path / "log").read_bytes() == b"before\nnew\n"


def test_link_to_a_file_and_circular_link_are_no_streams(log, tmp_path):
    (tmp_path / "link").symlink_to("log")
    (tmp_path / "loop").symlink_to("loop")
    assert not (is_stream(f"{tmp_path}/link") or is_stream(f"{tmp_path}/loop"))
    write_to(tmp_path / "link")
    assert (tmp_path / "log").read_bytes() == b"new\n"


def test_descriptor_that_was_not_inherited_is_not_written(log, tmp_path):
    os.set_inheritable(log.fileno(), False)
    for number in log.fileno(), 999_999:
        with pytest.raises(CommandError, match="bad file descriptor") as raised:
            write_to(f"/dev/fd/{number}")
        assert raised.value.status == 1
    assert (tmp_path / "log").read_bytes() == b"before\n"


def test_terminal_gets_no_control_characters():
    screen, terminal = pty.openpty()
    try:
        os.set_inheritable(terminal, True)
        write_to(f"/dev/fd/{terminal}", b"\x1b[2J\xff")
        shown = os.read(screen, 100)
    finally:
        os.close(screen)
        os.close(terminal)
    assert b"[2J" in shown and shown.decode().isprintable()
