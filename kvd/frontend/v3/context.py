"""The context that the services of the v3 API share."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property

import attrs
from twisted.internet.interfaces import IReactorTime

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.frontend.v3.headers import Headers
from kvd.frontend.v3.long_responses import LongResponses
from kvd.net.http.slices import SliceQueue
from kvd.replica.node.node import Node
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.messages import Message


@attrs.frozen(kw_only=True, slots=False, eq=False)
class ServiceContext:
    """
    The member, its v3 store and its options, and the clocks and queues of all services.

    :ivar randbelow: returns random numbers that cannot be guessed.
    """

    config: Config
    member: Node
    store: V3
    clock: IReactorTime
    after_reading: AfterReading
    wall_time_ns: Callable[[], int]
    randbelow: Callable[[int], int]

    @cached_property
    def headers(self) -> Headers:
        """Encodes the headers of responses."""
        return Headers(self.member)

    @cached_property
    def slices(self) -> SliceQueue:
        """The queue for long work."""
        return SliceQueue(self.clock)

    @cached_property
    def responses(self) -> LongResponses:
        """Makes responses that are too long for one turn."""
        return LongResponses(self.slices, self.clock)

    def respond(self, response: Message) -> bytes:
        """Encode a response with the header of this moment."""
        return self.headers.encode(self.store.revision, response)
