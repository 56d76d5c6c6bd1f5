"""Tests for the listening socket when the process runs out of file descriptors."""

import errno

from twisted.internet import tcp
from twisted.internet.testing import MemoryReactorClock


class FakeSocket:
    """An accepted socket that only records being closed."""

    def __init__(self) -> None:
        self.closed = False

    def close(self) -> None:
        self.closed = True


class ListeningSocket:
    """A fake listening socket whose ``accept`` returns or raises queued items."""

    def __init__(self) -> None:
        self.next: list[object] = []

    def accept(self) -> tuple[FakeSocket, tuple[str, int]]:
        if not self.next:
            raise OSError(errno.EAGAIN, "nobody")
        found = self.next.pop(0)
        if isinstance(found, OSError):
            raise found
        return found, ("127.0.0.1", 1)


class Accepted:
    """A fake server transport that records the accepted sockets."""

    made: list[FakeSocket]

    def __init__(self, skt: FakeSocket, *_args: object) -> None:
        self.made.append(skt)

    def registerProducer(self, *_args: object) -> None: ...


def test_accepting_resumes_after_running_out_of_descriptors(port):
    """
    Twisted uses a reserved descriptor to accept and close the waiting connections, and
    then resumes accepting.
    """
    listening = tcp.Port(0, port.site, reactor=MemoryReactorClock())
    listening.socket = ListeningSocket()
    Accepted.made = []
    listening.transport = Accepted
    listening.numberAccepts = 10
    tcp._reservedFD.reserve()
    first, rejected, later = FakeSocket(), FakeSocket(), FakeSocket()
    emfile = OSError(errno.EMFILE, "too many open files")

    listening.socket.next = [first, emfile, rejected]
    listening.doRead()
    assert Accepted.made == [first]
    assert rejected.closed
    assert tcp._reservedFD.available()
    assert len(port.site.connections) == 1

    listening.socket.next = [emfile]
    listening.doRead()
    listening.socket.next = [later]
    listening.doRead()
    assert Accepted.made == [first, later]
    assert not later.closed
    assert len(port.site.connections) == 2
    assert not first.closed
