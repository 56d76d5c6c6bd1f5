"""A poll set on fake sockets, with a fake poller and reactor."""

from errno import ENOSPC, EWOULDBLOCK

from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvd.base.after_reading import AfterReading
from kvd.net.listeners.poll_set import PollSet
from kvd.net.listeners.tcp import PolledServer


class FakeSocket:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.taken = b""
        self.capacity = 1 << 20
        self.calls = 0
        self.error: int | None = None
        self.closed = False
        self.half_closed = False
        self.options: list[tuple[object, ...]] = []
        self.unread: list[bytes] = []  # an empty item means EOF

    def setblocking(self, flag: int) -> None: ...

    def fileno(self) -> int:
        return -1 if self.closed else self._descriptor

    def recv(self, size: int) -> bytes:
        if self.error is not None:
            raise OSError(self.error, "broken")
        if not self.unread:
            raise OSError(EWOULDBLOCK, "nothing")
        data = self.unread.pop(0)
        if data[size:]:
            self.unread.insert(0, data[size:])
        return data[:size]

    def send(self, data: memoryview) -> int:
        self.calls += 1
        if self.error is not None:
            raise OSError(self.error, "broken")
        if data and not self.capacity:
            raise OSError(EWOULDBLOCK, "full")
        sent = min(len(data), self.capacity)
        self.taken += bytes(data[:sent])
        self.capacity -= sent
        return sent

    def setsockopt(self, *option: object) -> None:
        self.options.append(option)

    def shutdown(self, how: int) -> None:
        self.half_closed = True

    def close(self) -> None:
        self.closed = True


class FakePoller:
    """A fake epoll object that reports the readable fake sockets round-robin."""

    def __init__(self) -> None:
        self.sockets: dict[int, FakeSocket] = {}
        self.registered: list[int] = []
        self.is_full = False
        self.closed = False

    def close(self) -> None:
        self.closed = True

    def fileno(self) -> int:
        return 3

    def register(self, fd: int, eventmask: int) -> None:
        assert fd not in self.registered
        if self.is_full:
            raise OSError(ENOSPC, "no more watches")
        self.registered.append(fd)

    def unregister(self, fd: int) -> None:
        assert not self.sockets[fd].closed, "a closed descriptor may have been reused"
        self.registered.remove(fd)

    def poll(self, timeout: float, maxevents: int) -> list[tuple[int, int]]:
        assert timeout == 0
        sockets = {fd: self.sockets[fd] for fd in self.registered}
        ready = [fd for fd, item in sockets.items() if item.unread or item.error]
        ready = ready[:maxevents]
        self.registered.sort(key=ready.__contains__)  # like the kernel
        return [(fd, 1) for fd in ready]


class FakeReactor(Clock):
    def __init__(self) -> None:
        super().__init__()
        self.readers: list[object] = []
        self.writers: list[object] = []
        self.polled = 0

    def addReader(self, reader: object) -> None:
        self.readers.append(reader)

    def removeReader(self, reader: object) -> None:
        self.readers.remove(reader)

    def addWriter(self, writer: object) -> None:
        self.polled += 1
        self.writers.append(writer)

    def removeWriter(self, writer: object) -> None:
        if writer in self.writers:
            self.writers.remove(writer)

    def readable(self) -> None:
        """Run one reactor iteration in which the poll set is readable."""
        for reader in list(self.readers):
            assert reader.doRead() is None
        self.advance(0)

    def writable(self) -> None:
        """
        Call ``doWrite`` on every writer, as the reactor does for writable sockets.
        """
        for writer in list(self.writers):
            ended = writer.doWrite()
            if ended is not None:
                writer.connectionLost(Failure(ended))


class Recorder(Protocol):
    def __init__(self) -> None:
        self.lost = False
        self.reason: type[Exception] | None = None
        self.data = b""

    def dataReceived(self, data: bytes) -> None:
        self.data += data

    def connectionLost(self, reason) -> None:
        assert not self.lost
        self.lost = True
        self.reason = reason.type


class PollSetHarness:
    def __init__(self) -> None:
        self.reactor = FakeReactor()
        self.poller = FakePoller()
        self.poll_set = PollSet(self.reactor, self.poller, AfterReading(self.reactor))
        self.socket, self.protocol, self.connection = self.accept()

    def accept(self, protocol: Protocol | None = None):
        socket = FakeSocket(len(self.poller.sockets) + 7)
        self.poller.sockets[socket.fileno()] = socket
        protocol = protocol or Recorder()
        connection = PolledServer(
            self.poll_set, socket, protocol, ("127.0.0.1", 1), None, 0, self.reactor
        )
        protocol.makeConnection(connection)
        return socket, protocol, connection

    def finish_iteration(self) -> None:
        self.reactor.advance(0)
