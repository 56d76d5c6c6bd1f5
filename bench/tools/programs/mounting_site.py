"""A site with a mounted member: ``mounting_site.py CONFIGURATION PORT``."""

import json
import sys
from pathlib import Path
from typing import Any

from twisted.internet import reactor
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvd.api import Config, KvdService
from kvd.embedding import resource


def main(configuration: str, port: str) -> None:
    options = json.loads(Path(configuration).read_bytes())
    config = Config(**{name.replace("-", "_"): it for name, it in options.items()})
    member = KvdService(reactor=reactor, config=config)
    root = Resource()
    root.putChild(b"kvd", resource(member))
    site: Any = Site(root)  # Twisted's annotations reject its own factory.
    reactor.listenTCP(int(port), site, interface="127.0.0.1")
    member.startService()
    reactor.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
