"""Simulated clocks that drift and jump."""

from kvd.testing.clock import MachineClock, VirtualTime


class DriftingClock(MachineClock):
    """A clock whose monotonic time can drift, and whose wall time can also jump."""

    def __init__(self, virtual_time: VirtualTime, *, epoch_ns: int) -> None:
        super().__init__(virtual_time, epoch_ns=epoch_ns)
        self._since = 0.0
        self._seconds = 0.0
        self._gained = 0.0

    def seconds(self) -> float:
        return self._seconds + (self._virtual_time.now - self._since) * self.rate

    def gained_seconds(self) -> float:
        """Return the total that the clock has gained while it ran too fast."""
        elapsed = self._virtual_time.now - self._since
        return self._gained + elapsed * max(0.0, self.rate - 1)

    def set_rate(self, rate: float) -> None:
        self._gained = self.gained_seconds()
        self._seconds = self.seconds()
        self._since = self._virtual_time.now
        self.rate = rate

    def step_wall(self, seconds: float) -> None:
        self._epoch_ns += int(seconds * 1_000_000_000)

    def correct(self, epoch_ns: int) -> None:
        """
        Correct both clocks from now on: no drift, and the wall clock shows true time.
        """
        self.set_rate(1.0)
        error = self._virtual_time.now - self.seconds()
        self._epoch_ns = epoch_ns + int(error * 1_000_000_000)
