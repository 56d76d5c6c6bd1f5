"""The client's end of a streaming v3 call."""

import math

from kvd.frontend.v3.calls import join_chunks


class Outlet:
    """
    A ``ResponseOutlet`` that records what a stream sends.

    :param kind: the message class of the responses, or None to keep them as bytes.
    :ivar capacity: the number of responses after which the outlet blocks.
    :ivar ends: the rejection, or None, of each call of ``end``.
    """

    def __init__(self, kind=None, capacity=math.inf):
        self._decode = kind.FromString if kind else bytes
        self.capacity = capacity
        self.responses, self.ends = [], []

    @property
    def is_blocked(self):
        return len(self.responses) >= self.capacity

    @is_blocked.setter
    def is_blocked(self, is_blocked):
        self.capacity = 0 if is_blocked else math.inf

    def send(self, response):
        self.responses.append(self._decode(join_chunks(response)))

    def end(self, rejection=None):
        self.ends.append(rejection)
