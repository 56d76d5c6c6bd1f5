"""Tells twistd that there is a ``kvd`` to run, and something to run where it is led."""

from twisted.application.service import ServiceMaker

kvd = ServiceMaker(
    "kvd",
    "kvd.cli.tap",
    "A distributed, etcd-compatible key-value store.",
    "kvd",
)

when_leader = ServiceMaker(
    "kvd-when-leader",
    "kvd.cli.when_leader.tap",
    "Runs another service on the elected leader of several processes.",
    "kvd-when-leader",
)
