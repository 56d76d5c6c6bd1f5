"""Runs admission control one reactor iteration at a time."""

from twisted.internet.task import Clock

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.net.admission.control import AdmissionControl
from tests.support import clock_steps

MIB = 1 << 20
BUDGET = 64 * MIB
PROGRESS_SECONDS = 60.0


class Harness:
    """
    Admission control whose work takes exactly as long as a test says.

    :ivar ran: the labels of the tasks that have run, in order.
    :ivar canceled: the label of each canceled reservation, and whether it was shed.
    """

    def __init__(self):
        self.clock = Clock()
        self.cost = 0.0
        self.ran = []
        self.canceled = []
        self.after_reading = AfterReading(self.clock)
        self.control = AdmissionControl(
            self.clock,
            self.after_reading,
            Config(
                client_memory_bytes=BUDGET, body_timeout=int(PROGRESS_SECONDS * 1000)
            ),
            cost_seconds=lambda: self.cost,
        )
        self.scheduler = self.control.scheduler
        self.ledger = self.control.ledger

    def flow(self, address, **options):
        return self.control.track_connection(address, **options)

    def task(self, label, seconds=0.001):
        def run():
            self.cost += seconds
            self.ran.append(label)

        return run

    def queue(self, flow, label, count, seconds=0.001):
        for _ in range(count):
            self.scheduler.queue_task(self.task(label, seconds), flow)

    def reserve(self, flow, label, size=0, **options):
        reservation = self.ledger.reserve(
            flow, lambda is_shed: self.canceled.append((label, is_shed)), **options
        )
        reservation.resize(size)
        return reservation

    def iterate(self, count=1):
        """Run the calls that are due, but not those that they schedule."""
        for _ in range(count):
            clock_steps.run_iteration(self.clock)

    def wait(self, seconds):
        self.clock.pump([1.0] * seconds)
