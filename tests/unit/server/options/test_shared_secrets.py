"""Invisible bytes in a shared secret are reported, and never change the key."""

import os

import pytest

from kvd.server.options.load import load

SECRET = "0123456789abcdef"
OPTIONS = {
    "autopilot-secret-file": "{}",
    "auth-token": "jwt,sign-method=HS256,priv-key={}",
}


def warnings_about(option, path):
    loaded = load(flags=[(option, OPTIONS[option].format(path))], environ={})
    return [line for line in loaded.warnings if line.startswith(option)]


@pytest.mark.parametrize("option", OPTIONS)
@pytest.mark.parametrize(
    ("data", "count"),
    [
        (SECRET.encode(), 0),
        (f"{SECRET}\n".encode(), 0),
        (bytes(range(128, 160)), 0),
        (SECRET.encode("utf-8-sig"), 1),
        (SECRET.encode("utf-16"), 1),
        (f"{SECRET}\xa0\n".encode(), 1),
    ],
)
def test_invisible_bytes_cause_a_warning(tmp_path, option, data, count):
    (tmp_path / "secret").write_bytes(data)
    lines = warnings_about(option, tmp_path / "secret")
    assert len(lines) == count
    assert SECRET not in str(lines)


def test_carriage_return_is_reported_only_where_it_is_part_of_the_key(tmp_path):
    (tmp_path / "secret").write_bytes(f"{SECRET}\r\n".encode())
    assert warnings_about("auth-token", tmp_path / "secret")
    assert not warnings_about("autopilot-secret-file", tmp_path / "secret")


def test_secret_in_a_pipe_is_left_for_the_member():
    read_end, write_end = os.pipe()
    os.write(write_end, b"secret")
    os.close(write_end)
    with open(read_end, "rb") as pipe:
        assert not warnings_about("auth-token", f"/dev/fd/{read_end}")
        assert pipe.read() == b"secret"
