"""Tests the choice of the system call that makes a file durable."""

import errno
import fcntl
import os

import pytest

from kvd.base.fsync import fdatasync, fsync

F_FULLFSYNC = 51


def imitate_macos(monkeypatch, error=None):
    """Offer an ``F_FULLFSYNC`` that fails with ``error``, and record all flushes."""
    calls = []

    def control(_descriptor, command):
        calls.append(command)
        if error:
            raise OSError(error, "failed")

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("fsync"))
    return calls


@pytest.mark.parametrize("flush", [fsync, fdatasync])
def test_macos_flushes_the_drive_cache(monkeypatch, flush):
    calls = imitate_macos(monkeypatch)
    flush(7)
    assert calls == [F_FULLFSYNC]


def test_file_system_without_full_fsync_gets_a_plain_fsync(monkeypatch):
    calls = imitate_macos(monkeypatch, errno.ENOTSUP)
    fsync(7)
    assert calls == [F_FULLFSYNC, "fsync"]


def test_failed_full_fsync_is_not_retried(monkeypatch):
    calls = imitate_macos(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match="failed"):
        fsync(7)
    assert calls == [F_FULLFSYNC]
