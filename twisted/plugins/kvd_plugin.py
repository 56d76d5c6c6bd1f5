"""Registers the ``kvd`` and ``kvd-when-leader`` plugins with twistd."""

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
