"""
A singleton service that writes one line per second.

    twistd -n kvd-when-leader --election /elections/reporter -- reporter.tac

Run any number of copies on any number of machines. Only the leader writes. Each line
starts with the fencing token. By ignoring tokens lower than the highest it has seen, a
reader can discard lines from a former leader that was suspended and then resumed.
"""

import os

from twisted.application.internet import TimerService
from twisted.application.service import Application
from twisted.python.filepath import FilePath

TOKEN = os.environ["KVD_LEADER_TOKEN"]
REPORT = FilePath(os.environ.get("REPORT", "report"))


class Reporter(TimerService):
    """Records when it starts and stops, and a heartbeat in between."""

    def startService(self):
        self.write("begins")
        super().startService()

    def stopService(self):
        stopped = super().stopService()
        return stopped.addBoth(lambda _: self.write("ends"))

    def write(self, word):
        with REPORT.open("a") as file:
            file.write(f"{TOKEN} {os.getpid()} {word}\n".encode())


application = Application("reporter")
reporter = Reporter(1, lambda: reporter.write("works"))
reporter.setServiceParent(application)
