"""TTLs for tests of real processes, which must pass however slowly they run."""

import time

# Outlasts any test module. The web UI rounds it to "9 hours" for 30 minutes, which is
# twice the time after which a test counts as hung.
LONG_TTL = 9 * 3600


class Countdown:
    """The possible remainders of a TTL in seconds. Create it before setting the TTL."""

    def __init__(self, ttl: int = LONG_TTL) -> None:
        self.ttl = ttl
        self._started = time.time()

    def check(self, remaining: int) -> None:
        """Assert that a v2 TTL has lost at most the seconds that have passed."""
        elapsed = time.time() - self._started
        assert self.ttl - elapsed <= remaining <= self.ttl, (
            f"{remaining} of {self.ttl} s remain after {elapsed:.1f} s"
        )
