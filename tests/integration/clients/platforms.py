"""
Hides the APIs that macOS or Windows lack from the current process.

``test_platforms.py`` installs this file as ``sitecustomize``, so that it also applies
to child processes. ``TEST_PLATFORM`` selects the platform.
"""

import asyncio
import ctypes
import errno
import fcntl
import os
import re
import select
import selectors
import signal
import socket
import sys
import time

LINUX_ONLY = {
    os: "fdatasync|posix_f.*|POSIX_FADV.*|eventfd.*|EFD_.*|pipe2|sched_.etaffinity"
    "|memfd_create|pidfd_open|splice|copy_file_range|getrandom|O_(TMPFILE|DIRECT|PATH)",
    select: "epoll|EPOLL.*|poll",
    selectors: "EpollSelector|PollSelector",
    socket: "TCP_(KEEPIDLE|USER_TIMEOUT|INFO|CORK|QUICKACK|DEFER_ACCEPT)|MSG_MORE"
    "|SO_PEERCRED|SOCK_(CLOEXEC|NONBLOCK)",
    time: "CLOCK_BOOTTIME",
}
LINUX_ONLY_C_FUNCTIONS = {"mallopt", "malloc_trim", "timer_create", "timer_settime"}
POSIX_ONLY = {
    os: "fork|register_at_fork|set_blocking|uname|sysconf|statvfs|pread|pwrite|killpg",
    signal: "SIG(HUP|PIPE|ALRM|KILL|USR1|USR2)|setitimer|alarm|pthread_.*",
    socket: "MSG_DONTWAIT|TCP_NOTSENT_LOWAT",
    time: "CLOCK_.*|clock_.*",
}
# Twisted chooses by os.name whether it needs these, so only kvd is denied them.
POSIX_ONLY_MODULES = {"fcntl", "resource", "pwd", "grp", "termios", "syslog"}
F_FULLFSYNC = 51


def hide(patterns):
    for module, pattern in patterns.items():
        for name in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, name)


def hide_linux():
    def deny_kernel_files(event, arguments):
        if event in {"open", "os.listdir"} and str(arguments[0]).startswith(
            ("/proc/", "/sys/")
        ):
            raise FileNotFoundError(errno.ENOENT, "hidden", arguments[0])

    class Library(ctypes.CDLL):
        def __getattr__(self, name):
            if name in LINUX_ONLY_C_FUNCTIONS:
                raise AttributeError(name)
            return super().__getattr__(name)

    hide(LINUX_ONLY)
    selectors.DefaultSelector = selectors.SelectSelector
    sys.modules["subprocess"]._PopenSelector = selectors.SelectSelector
    ctypes.CDLL = Library
    sys.addaudithook(deny_kernel_files)


def imitate_macos():
    """Offer ``F_FULLFSYNC``, and remove the plain fsync, which is not durable there."""
    control, fsync = fcntl.fcntl, os.fsync

    def control_or_fsync(descriptor, command, *rest):
        if command == F_FULLFSYNC:
            return fsync(descriptor)
        return control(descriptor, command, *rest)

    fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, control_or_fsync
    del os.fsync


def imitate_windows():
    """Remove POSIX APIs, and ``add_reader``, which asyncio lacks on Windows."""
    builtins = sys.modules["builtins"]
    real_import = builtins.__import__

    def import_unless_posix(name, importer=None, *rest, **options):
        if name in POSIX_ONLY_MODULES and importer["__name__"].startswith("kvd."):
            raise ModuleNotFoundError(name)
        return real_import(name, importer, *rest, **options)

    hide(POSIX_ONLY)
    builtins.__import__ = import_unless_posix
    asyncio.SelectorEventLoop.add_reader = asyncio.AbstractEventLoop.add_reader


if __name__ == "sitecustomize":
    hide_linux()
    {"macos": imitate_macos, "windows": imitate_windows}[os.environ["TEST_PLATFORM"]]()
