"""
A program that checks that one kind of lock excludes a second holder::

    python lock_contender.py KIND URL [CA_FILE CERT_FILE KEY_FILE]

It prints what two other clients find while it holds the lock, and what one finds after
the release. It imports only kvd, so it runs in any installation.
"""

import asyncio
import subprocess
import sys
from pathlib import Path

from twisted.internet.task import react
from twisted.internet.threads import deferToThread

from kvd.client import TLS, aio, sync, v3
from kvd.client.recipes import Lock

KINDS = ("blocking", "asyncio", "twisted", "kvctl")
EXPECTED_OUTPUT = "busy\nbusy\nfree\n"
_KVCTL_STATUS = {0: "free", 75: "busy"}


class Contender:
    """Holds or tries one lock, with a new client each time."""

    def __init__(self, path, url, ca_file="", cert_file="", key_file=""):
        self.path, self.url, self.tls = path, url, None
        self.command = [Path(sys.executable).with_name("kvctl"), "--endpoints", url]
        if ca_file:
            self.tls = TLS.from_files(
                ca_file=ca_file, cert_file=cert_file, key_file=key_file
            )
            self.command += [
                "--cacert",
                ca_file,
                "--cert",
                cert_file,
                "--key",
                key_file,
            ]
        self.command += ["lock", "--wait", "0", path]

    def try_kvctl(self):
        done = subprocess.run([*self.command, "true"], capture_output=True, check=False)
        print(_KVCTL_STATUS.get(done.returncode, done.stderr))

    def try_blocking(self):
        with sync.Client(self.url, tls=self.tls) as client:
            try:
                client.lock(self.path, timeout=0).release()
                print("free")
            except TimeoutError:
                print("busy")

    async def try_asyncio(self):
        async with aio.Client(self.url, tls=self.tls) as client:
            try:
                async with client.lock(self.path, timeout=0):
                    print("free")
            except TimeoutError:
                print("busy")

    async def try_twisted(self, reactor):
        client = v3.Client(reactor, [self.url], tls=self.tls)
        held = await Lock(client, self.path).try_acquire()
        print("busy" if held is None else "free")
        await client.close()

    def hold_blocking(self):
        with sync.Client(self.url, tls=self.tls) as client:
            held = client.lock(self.path)
            self.try_kvctl()
            self.try_blocking()
            held.release()
            self.try_blocking()

    async def hold_asyncio(self):
        async with aio.Client(self.url, tls=self.tls) as client:
            async with client.lock(self.path):
                self.try_kvctl()
                await self.try_asyncio()
            await self.try_asyncio()

    async def hold_twisted(self, reactor):
        client = v3.Client(reactor, [self.url], tls=self.tls)
        async with Lock(client, self.path):
            await deferToThread(self.try_kvctl)
            await self.try_twisted(reactor)
        await self.try_twisted(reactor)
        await client.close()

    def hold_kvctl(self):
        command = [*self.command, "sh", "-c", "echo held; cat"]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe) as holder:
            assert holder.stdout.readline() == b"held\n"
            self.try_kvctl()
            self.try_blocking()
        assert holder.returncode == 0
        self.try_kvctl()


def main(kind, *connection):
    contender = Contender(f"/locks/{kind}", *connection)
    match kind:
        case "blocking":
            contender.hold_blocking()
        case "asyncio":
            asyncio.run(contender.hold_asyncio())
        case "twisted":
            react(contender.hold_twisted)
        case "kvctl":
            contender.hold_kvctl()


if __name__ == "__main__":
    main(*sys.argv[1:])
