"""Registers the ``kvd`` plugin with twistd."""

from twisted.application.service import ServiceMaker

kvd = ServiceMaker(
    "kvd",
    "kvd.cli.tap",
    "A distributed, etcd-compatible key-value store.",
    "kvd",
)
