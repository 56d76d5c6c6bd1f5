"""The context that the services of the v3 API share."""

from collections.abc import Callable
from functools import cached_property

import attrs
from twisted.internet.interfaces import IReactorTime

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.frontend.space.quota import Quota
from kvd.frontend.v3.headers import Headers
from kvd.frontend.v3.long_responses import LongResponses
from kvd.frontend.writes import Proposer
from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.scheduler import Scheduler
from kvd.replica.node.node import Node
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf.messages import Message


@attrs.frozen(kw_only=True, slots=False, eq=False)
class ServiceContext:
    """
    Dependencies shared by all v3 services: the node, store, configuration and clocks.

    :ivar randbelow: returns cryptographically secure random numbers.
    """

    config: Config
    node: Node
    store: V3
    quota: Quota
    proposer: Proposer
    clock: IReactorTime
    after_reading: AfterReading
    admission: AdmissionControl
    wall_time_ns: Callable[[], int]
    randbelow: Callable[[int], int]

    @cached_property
    def headers(self) -> Headers:
        """The encoder for response headers."""
        return Headers(self.node)

    @property
    def scheduler(self) -> Scheduler:
        """
        The scheduler that runs long tasks in short steps, so they do not block the
        reactor.
        """
        return self.admission.scheduler

    @cached_property
    def long_responses(self) -> LongResponses:
        """
        The builder for responses that take more than one reactor iteration to encode.
        """
        return LongResponses(self.admission, self.clock)

    def encode_response(self, response: Message) -> bytes:
        """Encode a response with a header for the store's current revision."""
        return self.headers.encode(self.store.revision, response)
