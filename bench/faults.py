"""
The faults of the failover benchmark, for real processes of kvd and etcd.

Each of the ``FAULTS`` is a context manager that prepares a cluster before it starts. It
yields another one, which takes a member and keeps it faulty during the block.
"""

import asyncio
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import (
    AbstractContextManager,
    ExitStack,
    closing,
    contextmanager,
    nullcontext,
    suppress,
)
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from bench.table import BenchFailed
from kvd.testing import ServerFailed
from tests.support.servers import HOST, Server, free_ports, kill_all

Inject = Callable[[Server], AbstractContextManager[None]]
NEEDS_ROOT = ("frozen disk",)
# The shell thaws the file system when its input ends, even if the benchmark is killed.
_FREEZE = 'mountpoint -q "$0" && fsfreeze -f "$0" && { read _; fsfreeze -u "$0"; }'


@contextmanager
def _crash(member: Server) -> Iterator[None]:
    member.kill()
    yield


@contextmanager
def _restart(member: Server) -> Iterator[None]:
    member.stop()
    member.start()
    yield


@contextmanager
def _silence(member: Server) -> Iterator[None]:
    os.kill(member.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(member.pid, signal.SIGCONT)


@contextmanager
def _own_file_systems(members: Sequence[Server]) -> Iterator[Inject]:
    """Put each member's data directory on an ext4 file system of its own."""
    with ExitStack() as stack:
        for member in members:
            disk = member.location.directory / "disk"
            disk.mkdir(parents=True)
            _run("mkfs.ext4", "-q", "-J", "size=4", f"{disk}.img", "2G")
            _run("mount", "-o", "loop,noinit_itable", f"{disk}.img", str(disk))
            stack.callback(_run, "umount", str(disk))
            member.options["data-dir"] = str(disk / "data")
        stack.callback(kill_all, members)
        yield _freeze


@contextmanager
def _freeze(member: Server) -> Iterator[None]:
    command = ["sh", "-c", _FREEZE, str(member.location.directory / "disk")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True) as sh:
        yield
    if sh.returncode:
        raise BenchFailed(f"cannot freeze the disk of {member.name}")


def _run(*command: str) -> None:
    try:
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    except (OSError, subprocess.CalledProcessError) as error:
        raise BenchFailed(f"cannot provide a file system: {error}") from None


class _PeerNetwork:
    """
    Relays all peer connections, so that a partition needs no privileges.

    Data is held during a partition, and lost if its sender resets the connection first.
    """

    def __init__(self, members: Sequence[Server]) -> None:
        self._members = members
        self._is_connected = {member: asyncio.Event() for member in members}
        self._loop = asyncio.new_event_loop()

    @contextmanager
    def running(self) -> Iterator[Inject]:
        """Listen at the members' advertised peer URLs."""
        relays = [self._loop.run_until_complete(self._listen(m)) for m in self._members]
        thread = threading.Thread(target=self._loop.run_forever)
        thread.start()
        try:
            yield self._isolate
        finally:
            kill_all(self._members)
            self._loop.call_soon_threadsafe(self._loop.stop)
            thread.join()
            self._loop.run_until_complete(self._close(relays))
            self._loop.close()

    @contextmanager
    def _isolate(self, member: Server) -> Iterator[None]:
        self._loop.call_soon_threadsafe(self._is_connected[member].clear)
        yield
        self._loop.call_soon_threadsafe(self._is_connected[member].set)

    async def _listen(self, member: Server) -> asyncio.Server:
        advertised = urlsplit(str(member.options["listen-peer-urls"])).port
        (port,) = free_ports(1)
        member.options["listen-peer-urls"] = f"http://{HOST}:{port}"
        self._is_connected[member].set()
        return await asyncio.start_server(
            partial(self._relay, member, port), HOST, advertised
        )

    async def _close(self, relays: list[asyncio.Server]) -> None:
        for relay in relays:
            relay.close()
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _find_dialer(self, writer: asyncio.StreamWriter) -> Server:
        """Return the member that has opened a connection."""
        ports = [
            f"{writer.get_extra_info(end)[1]:04X}" for end in ("peername", "sockname")
        ]
        rows = map(str.split, Path("/proc/net/tcp").read_text("ascii").splitlines())
        sockets = {
            f"socket:[{inode}]"
            for _, local, remote, _, _, _, _, _, _, inode, *_ in rows
            if [local[-4:], remote[-4:]] == ports
        }
        for member in self._members:
            try:
                links = list(Path(f"/proc/{member.pid}/fd").iterdir())
            except ServerFailed, FileNotFoundError:  # The member has exited.
                continue
            for link in links:
                with suppress(FileNotFoundError):
                    if str(link.readlink()) in sockets:
                        return member
        raise ConnectionResetError

    async def _relay(
        self,
        member: Server,
        port: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        with suppress(OSError, asyncio.CancelledError), closing(writer):
            copy = partial(self._copy, (member, self._find_dialer(writer)))
            far_reader, far_writer = await asyncio.open_connection(HOST, port)
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async def _copy(
        self,
        ends: Sequence[Server],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        with closing(writer):
            while True:
                data = b""
                with suppress(OSError):
                    data = await reader.read(1 << 16)
                # A partition also hides that the other end has closed the connection.
                for member in ends:
                    await self._is_connected[member].wait()
                if not data or reader.exception() or writer.is_closing():
                    return
                writer.write(data)


FAULTS: dict[str, Callable[[Sequence[Server]], AbstractContextManager[Inject]]] = {
    "crash": lambda _: nullcontext(_crash),
    "restart": lambda _: nullcontext(_restart),
    "silence": lambda _: nullcontext(_silence),
    "partition": lambda members: _PeerNetwork(members).running(),
    "frozen disk": _own_file_systems,
}
