"""
Runs a member whose HTTP API is served by an unmodified ``twisted.web`` site.

Arguments: the member's configuration file, a plain port, a mutual TLS port, and the
directory of the certificates.
"""

import json
import sys
from pathlib import Path

from twisted.internet import reactor, ssl
from twisted.logger import globalLogBeginner, textFileLogObserver
from twisted.web.server import Site

from kvd.api import Config, Embedded, KvdService
from kvd.embedding import resource


def main(config_file: str, port: str, tls_port: str, certificates: str) -> None:
    def pem(*names: str) -> bytes:
        return b"".join((Path(certificates) / name).read_bytes() for name in names)

    options = json.loads(Path(config_file).read_text())
    peer_urls = (options["initial-advertise-peer-urls"],)
    member = KvdService(
        reactor=reactor,
        config=Config(
            name=options["name"],
            data_dir=options["data-dir"],
            listen_client_urls=(options["listen-client-urls"],),
            advertise_client_urls=(options["advertise-client-urls"],),
            listen_peer_urls=(options["listen-peer-urls"],),
            initial_advertise_peer_urls=peer_urls,
            initial_cluster=((options["name"], peer_urls),),
            cors=("*",),
            bcrypt_cost=4,
        ),
        process=Embedded(lambda _: reactor.callWhenRunning(reactor.stop)),
    )
    site = Site(resource(member, client_cert_auth=True))
    identity = ssl.PrivateCertificate.loadPEM(pem("server.pem", "server.key"))
    tls = identity.options(ssl.Certificate.loadPEM(pem("ca.pem")))
    reactor.listenTCP(int(port), site, interface="127.0.0.1")
    reactor.listenSSL(int(tls_port), site, tls, interface="127.0.0.1")
    globalLogBeginner.beginLoggingTo([textFileLogObserver(sys.stderr)])
    reactor.callWhenRunning(member.startService)
    reactor.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
