"""Tells twistd that there is a ``kvd`` to run, and something to run where it is led."""

from twisted.application.service import ServiceMaker

kvd = ServiceMaker(
    "kvd",
    "kvd.tap",
    "A key-value server for clients of etcd's v2 and v3 APIs.",
    "kvd",
)

when_leader = ServiceMaker(
    "kvd-when-leader",
    "kvd.whenleader.tap",
    "Runs another service on the elected leader of several processes.",
    "kvd-when-leader",
)
