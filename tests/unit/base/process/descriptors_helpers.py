"""A fake of the kernel's file descriptor limits."""

import resource

from kvd.base.process.descriptors import (
    ResourceLimits,
)


class Descriptors:
    """A fake of the kernel's soft and hard file descriptor limits."""

    def __init__(self, soft, hard, *, rejection=None):
        self.now = (soft, hard)
        self.rejection = rejection
        self.limits = ResourceLimits(self.get, self.set)

    def get(self, number):
        assert number == resource.RLIMIT_NOFILE
        return self.now

    def set(self, number, limits):
        assert number == resource.RLIMIT_NOFILE
        assert limits != self.now
        if self.rejection is not None:
            raise self.rejection
        self.now = limits
