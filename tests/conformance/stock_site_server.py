"""Starts ``stock_site.py`` as a server for tests."""

import ssl
import sys
from pathlib import Path

from tests.conformance.wire import HOST, TlsPort
from tests.support.certificates import make_certificates
from tests.support.servers import Implementation, Server, free_ports, single_member


class SiteServer(Server):
    """A member that is reached only through ``stock_site.py``."""

    def __init__(self, directory: Path) -> None:
        own_port, tls_port = free_ports(2)
        listen = {"listen-client-urls": f"http://{HOST}:{own_port}"}
        member = single_member(Implementation.KVD, directory, **listen)
        super().__init__(Implementation.KVD, member.location, member.options)
        self._certificates = certificates = directory / "certificates"
        make_certificates([str(certificates), "--client", "root"])
        self.tls_port = TlsPort(tls_port)
        context = ssl.create_default_context(cafile=certificates / "ca.pem")
        context.load_cert_chain(
            certificates / "client-root.pem", certificates / "client-root.key"
        )
        self.tls_port.context = context

    def _command(self, file: Path) -> list[str]:
        script = Path(__file__).with_name("stock_site.py")
        arguments = (script, file, self.port, int(self.tls_port), self._certificates)
        return [sys.executable, *map(str, arguments)]
