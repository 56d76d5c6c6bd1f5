"""Slows down the reads of a migration."""

from twisted.internet.task import deferLater


def slow_down_reads(store, clock, seconds):
    """Add a delay to each key that the store reads."""

    class SlowStore(type(store)):
        __slots__ = ()

        async def records(self, only=None):
            async for item in super().records(only):
                yield item
                await deferLater(clock, seconds)

    store.__class__ = SlowStore
