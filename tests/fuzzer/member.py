"""
A real member on an in-memory reactor, whose clock advances by the CPU time it uses.

The member, its client port and its poll set are the production classes. Only the disk,
the sockets and epoll are replaced. Idle time is skipped.
"""

import heapq
import itertools
import sys
import time
from collections import deque
from types import SimpleNamespace

import attrs
from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import ITCPTransport
from twisted.python.failure import Failure
from zope.interface import implementer

from kvd.config import Config
from kvd.frontend.client_port import ClientPort
from kvd.net.listeners.poll_set import PolledSocket, PollSet
from kvd.testing.clock import VirtualTime
from kvd.testing.memory.host import Host, MemoryService
from kvd.testing.memory.net import MemoryNetwork, MemoryReactor

BUDGET_BYTES = 16 << 20
"""The member's ``client-memory-bytes``. It is small, so that short cases exceed it."""

KERNEL_BYTES = 128 << 10  # the size of a socket's send queue


class CpuClock:
    """Measures the CPU time of this thread."""

    def start(self) -> None:
        self._since = time.thread_time()

    def elapsed(self) -> float:
        return time.thread_time() - self._since

    def stop(self) -> float:
        return self.elapsed()


class CallClock:
    """Estimates CPU time from the number of calls and returns, deterministically."""

    EVENT_SECONDS = 1e-7

    def start(self) -> None:
        self._events = events = itertools.count()
        sys.setprofile(lambda _frame, _event, _argument: next(events))

    def elapsed(self) -> float:
        return next(self._events) * self.EVENT_SECONDS

    def stop(self) -> float:
        sys.setprofile(None)
        return self.elapsed()


class _MeteredTime(VirtualTime):
    """Virtual time that passes while a reactor iteration runs."""

    def __init__(self, clock) -> None:
        self.clock = clock
        self.base = 0.0
        self.is_running = False
        super().__init__()

    @property
    def now(self) -> float:
        return self.base + 1e-9 + self.clock.elapsed() if self.is_running else self.base

    @now.setter
    def now(self, _seconds: float) -> None:
        """Do nothing: the time must not go back to that of an overdue timer."""

    def purge(self) -> None:
        """Drop canceled timers, which in Twisted do not keep their functions alive."""
        self._heap[:] = [entry for entry in self._heap if entry[2].active()]
        heapq.heapify(self._heap)

    def next_time(self) -> float:
        return self._heap[0][0]


class _Reactor(MemoryReactor):
    def addReader(self, _reader) -> None: ...
    def removeReader(self, _reader) -> None: ...


class _Service(MemoryService):
    def _environment(self):
        return attrs.evolve(super()._environment(), client_port=ClientPort)


class _Epoll:
    """Reports the sockets that have input, in turns, like level-triggered epoll."""

    def __init__(self) -> None:
        self.sockets: dict[int, Socket] = {}
        self._registered: dict[int, None] = {}

    def register(self, descriptor: int, _events: int) -> None:
        self._registered[descriptor] = None

    def unregister(self, descriptor: int) -> None:
        del self._registered[descriptor]

    def ready(self) -> list[int]:
        return [item for item in self._registered if self.sockets[item].is_readable]

    def poll(self, _timeout: float, events_max: int) -> list[tuple[int, int]]:
        ready = self.ready()[:events_max]
        for descriptor in ready:
            self._registered[descriptor] = self._registered.pop(descriptor)
        return [(descriptor, 1) for descriptor in ready]


@implementer(ITCPTransport)
class Socket:
    """
    The member's transport for one connection, with the client's end of the socket.

    :ivar incoming: what the client has sent and the member has not read.
    :ivar outgoing: what the member has written and the client has not read.
    :ivar final_output: what the kernel still delivers after a graceful close.
    """

    bufferSize = 16 << 10  # as set by ``shrink_transport_buffers``

    def __init__(self, member: Member, address: str) -> None:
        self._member = member
        self._descriptor = len(member.epoll.sockets)
        member.epoll.sockets[self._descriptor] = self
        self.incoming = bytearray()
        self.outgoing: deque[bytes] = deque()
        self.outgoing_bytes = 0
        self.final_output: list[bytes] | None = None  # None to discard it
        self.received_bytes = 0
        self.is_closed = self.is_hung_up = False
        self._is_reading = self._is_paused = False
        self._producer = self.protocol = None
        self._peer = IPv4Address("TCP", address, 1)
        self._polled = PolledSocket(member.poll_set, self, self)
        member.accepting.append(self)

    @property
    def is_readable(self) -> bool:
        return bool(self.incoming) or self.is_hung_up

    @property
    def kernel_bytes(self) -> int:
        """The memory that a real socket would keep outside the process."""
        return sys.getsizeof(self.incoming) + min(self.outgoing_bytes, KERNEL_BYTES)

    def accept(self) -> None:
        self.protocol = self._member.parts.site.buildProtocol(self._peer)
        if self.protocol is None:
            self.is_closed = True
        else:
            self.resumeProducing()
            self.protocol.makeConnection(self)

    def take(self) -> bytes:
        """Read as the client: at most one send queue's worth, and one write more."""
        taken, size = [], 0
        while self.outgoing and size < KERNEL_BYTES:
            taken.append(self.outgoing.popleft())
            size += len(taken[-1])
        self.outgoing_bytes -= size
        if self._is_paused and self.outgoing_bytes <= KERNEL_BYTES:
            self._is_paused = False
            self._member.reactor.callLater(0, self._resume_producer)
        return b"".join(taken)

    def hang_up(self) -> None:
        """Close as the client. The member notices even if it is not reading."""
        self.is_hung_up = True
        self.incoming.clear()
        if self.protocol is not None and (self.outgoing_bytes or not self._is_reading):
            self.abortConnection()

    def _resume_producer(self) -> None:
        if self._producer is not None and not (self.is_closed or self._is_paused):
            self._producer.resumeProducing()

    def recv(self, size: int) -> bytes:
        if not self.is_readable:
            raise BlockingIOError
        data = bytes(self.incoming[:size])
        del self.incoming[:size]
        self.received_bytes += len(data)
        return data

    def send(self, _data: bytes) -> int:
        raise AssertionError("write() queues the output without the poll set")

    def end_input(self, _is_lost: bool) -> None:
        self.abortConnection()

    def write(self, data: bytes) -> None:
        if self.is_closed:
            return
        if self.is_hung_up:
            self.abortConnection()
            return
        self.outgoing.append(data)
        self.outgoing_bytes += len(data)
        if self.outgoing_bytes > KERNEL_BYTES + self.bufferSize and self._producer:
            self._is_paused = True
            self._producer.pauseProducing()

    def registerProducer(self, producer, _streaming: bool) -> None:
        self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None

    def pauseProducing(self) -> None:
        if self._is_reading:
            self._is_reading = False
            self._member.poll_set.remove_reader(self._descriptor)

    def resumeProducing(self) -> None:
        if not (self._is_reading or self.is_closed):
            self._is_reading = True
            self._member.poll_set.add_reader(self._polled, self._descriptor)

    def loseWriteConnection(self) -> None: ...

    def loseConnection(self) -> None:
        if self.final_output is not None:
            self.final_output.append(b"".join(self.outgoing))
        if self.outgoing_bytes <= KERNEL_BYTES or self.final_output:
            self.abortConnection()

    def abortConnection(self) -> None:
        if not self.is_closed:
            self.pauseProducing()
            self.is_closed = True
            self._member.reactor.callLater(0, self._lose)

    def _lose(self) -> None:
        protocol, self.protocol, self._producer = self.protocol, None, None
        self.outgoing.clear()
        self.outgoing_bytes = 0
        protocol.connectionLost(Failure(ConnectionLost()))


class Member:
    """
    A serving single-member cluster.

    :ivar problems: the fatal errors of the member.
    """

    def __init__(self, clock) -> None:
        self.virtual_time = virtual_time = _MeteredTime(clock)
        self.problems: list[BaseException] = []
        net = MemoryNetwork(virtual_time)
        shared = SimpleNamespace(
            virtual_time=virtual_time, net=net, problems=self.problems, plan=None
        )
        host = Host(shared, 1, seed=0)
        shared.hosts = [host]
        self.disk = host.disk
        config = Config(
            name=host.name,
            data_dir="/data",
            listen_client_urls=(f"http://{host.address}:2379",),
            advertise_client_urls=(host.url,),
            listen_peer_urls=(host.peer_url,),
            initial_advertise_peer_urls=(host.peer_url,),
            initial_cluster=((host.name, (host.peer_url,)),),
            segment_preallocate_bytes=1 << 10,
            snapshot_count=1 << 20,  # A snapshot would free memory during a case.
            bcrypt_cost=4,
            client_memory_bytes=BUDGET_BYTES,
            ui="off",
        )
        self.reactor = _Reactor(virtual_time, host.clock, net, host.address)
        host.service = service = _Service(host, self.reactor, config)
        self.epoll = _Epoll()
        self.poll_set = PollSet(self.reactor, self.epoll, service._after_reading)
        self.accepting: deque[Socket] = deque()
        self.reactor.after(0, service.startService)
        while not host.is_serving:
            assert not self.problems and self.now < 60, self.problems
            self.iterate()
        self.parts = host.parts

    @property
    def now(self) -> float:
        return self.virtual_time.now

    @property
    def has_input(self) -> bool:
        return bool(self.accepting or self.epoll.ready())

    def free_deleted_files(self) -> None:
        """Drop the files that the simulated disk keeps in case of a power loss."""
        for directory in self.disk._directories.values():
            directory.sync()

    def iterate(self) -> float:
        """Wait for input or a timer, run one reactor iteration, and return its cost."""
        virtual_time, has_input = self.virtual_time, self.has_input
        if not has_input:
            virtual_time.base = max(virtual_time.base, virtual_time.next_time())
        virtual_time.is_running = True
        virtual_time.clock.start()
        try:
            while virtual_time.step(virtual_time.base):
                pass
            for _ in range(min(len(self.accepting), 16)):
                self.accepting.popleft().accept()
            if has_input:
                self.poll_set.doRead()
        finally:
            seconds = virtual_time.clock.stop()
            virtual_time.is_running = False
        virtual_time.base += seconds + 1e-6
        return seconds
