"""Embeds a member, and fails if that changes anything else in this process."""

import gc
import locale
import logging
import os
import resource as limits
import signal
import sys
import threading
import time
import warnings

from twisted.internet import task
from twisted.logger import globalLogPublisher


def observe(reactor):
    with open("/proc/net/tcp") as tcp, open("/proc/net/tcp6") as tcp6:
        listening = {
            f"socket:[{row.split()[9]}]" for row in (*tcp, *tcp6) if " 0A " in row
        }
    files = {os.readlink(fd) for fd in os.scandir("/proc/self/fd")}
    return {
        "ports": listening & files,
        "is dated": abs(reactor.seconds() - time.time()) < 3600,
        "patches": [
            name
            for name in vars(reactor)
            if hasattr(type(reactor), name) and callable(getattr(type(reactor), name))
        ],
        "signals": [signal.getsignal(number) for number in range(1, 32)],
        "gc": (
            gc.isenabled(),
            gc.get_threshold(),
            gc.get_freeze_count(),
            gc.callbacks[:],
        ),
        "descriptors": limits.getrlimit(limits.RLIMIT_NOFILE),
        "interpreter": (
            sys.getswitchinterval(),
            sys.getrecursionlimit(),
            sys.excepthook,
        ),
        "streams": (sys.stdout, sys.stderr),
        "logging": (globalLogPublisher._observers[:], logging.root.handlers[:]),
        "warnings": warnings.filters[:],
        "process": (os.getcwd(), dict(os.environ), os.nice(0), locale.getlocale()),
        "thread pool": reactor.getThreadPool().max,
    }


async def main(reactor):
    await task.deferLater(reactor, 0)
    before, threads = observe(reactor), threading.active_count()
    from kvd.api import Config, KvdService
    from kvd.embedding import resource, v3_client

    member = KvdService(reactor=reactor, config=Config(name="shop"))
    resource(member)
    member.startService()
    await v3_client(member).call("auth/user/add", {"name": "a", "password": "b"})
    during = observe(reactor)
    assert during == before, {
        k: (before[k], v) for k, v in during.items() if v != before[k]
    }
    await member.stopService()
    assert os.listdir() == ["shop.kvd"]
    while threading.active_count() > threads or reactor.getDelayedCalls():
        await task.deferLater(reactor, 0.01)


task.react(main)
