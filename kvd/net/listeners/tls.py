"""TLS of the client and the peer port, from the configuration."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Final
from urllib.parse import urlsplit

import attrs
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.logger import Logger

from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.errors import ConfigError
from kvd.net.listeners.listeners import CONNECT_SECONDS, endpoint
from kvd.net.tls.certificates import BOTH, issue, write_private
from kvd.net.tls.material import FILE_BYTES_MAX, days_left, utc_now
from kvd.net.tls.port import TlsPort
from kvd.net.tls.rotation import WARN_DAYS, CertificateReloader
from kvd.net.tls.settings import TlsSettings, tls_settings

# Days for which a self-signed certificate is valid, as in etcd.
_SELF_SIGNED_DAYS: Final = 365.0
_NAMES: Final = ("client", "peer")


def handshakes_max(config: Config) -> int:
    """Limit of TLS handshakes under way on all ports together."""
    return _secure_ports(config) * config.tls_handshakes_max


def _secure_ports(config: Config) -> int:
    urls = (
        *config.client_urls,
        *config.listen_peer_urls,
        *config.listen_metrics_urls,
    )
    return sum(urlsplit(url).scheme == "https" for url in urls)


@attrs.define(eq=False, slots=False)
class PortTls:
    """
    TLS of both ports; reloads and renews their certificates.

    A port that has no certificate, no authority and no https URL has none to look
    after; it can still dial a member whose certificate the machine's authorities have
    signed.

    :ivar client: TLS of the client port.
    :ivar peer: TLS of the peer port, for both directions.
    """

    _log = Logger()

    _config: Config
    _reactor: Reactor
    _now: Callable[[], datetime] = attrs.field(default=utc_now, kw_only=True)

    def __attrs_post_init__(self) -> None:
        config = self._config
        settings = tls_settings(config)
        self.client, self.peer = (
            TlsPort(
                port_settings,
                what=what,
                read_file=_read_file,
                clock=self._reactor,
                handshake_seconds=config.tls_handshake_timeout / 1000,
                pending_max=config.tls_handshakes_max,
            )
            for port_settings, what in zip(settings, _NAMES, strict=True)
        )
        self._rotation = CertificateReloader(
            {
                what: port
                for what, port in zip(_NAMES, (self.client, self.peer), strict=True)
                if port.settings.is_set or port.settings.trusted_ca_file
            },
            clock=self._reactor,
            now=self._now,
            interval_seconds=config.tls_reload_interval / 1000,
            renew=self._renew,
        )

    def limit_handshakes(self, handshakes: int) -> None:
        """Lower the limit of handshakes under way, since there are too few descriptors."""
        share = max(handshakes // max(_secure_ports(self._config), 1), 1)
        for port in (self.client, self.peer):
            port.pending_max = min(port.pending_max, share)

    def start(self) -> None:
        """
        Make the certificates that ``auto-tls`` asks for, and read all files.

        :raises ConfigError: a line for each file that cannot be used.
        """
        problems: list[str] = []
        for port in (self.client, self.peer):
            try:
                settings = port.settings
                if settings.auto_tls_dir and not os.path.exists(settings.cert_file):
                    self._issue(settings)  # else there is one from before
                port.load()
            except ConfigError as error:
                problems += error.problems
        if problems:
            raise ConfigError(problems)
        self._rotation.start()

    def stop(self) -> None:
        self._rotation.stop()

    def reload(self) -> None:
        """Read the files again now."""
        self._rotation.reload()

    def handshakes(self) -> tuple[int, int]:
        """Handshakes under way at the port that has most, and the limit of each port."""
        ports = (self.client, self.peer)
        return max((port.handshakes, port.pending_max) for port in ports)

    def certificates(self) -> tuple[tuple[str, float], ...]:
        """Files of certificates, each with the days until the first in it expires."""
        return self._rotation.days_left()

    def connect(
        self, url: str, *, seconds: float = CONNECT_SECONDS
    ) -> IStreamClientEndpoint:
        """
        Make the endpoint that connects to a member's peer URL, over TLS when it is
        https.

        Members that were found through the DNS must have certificates for its domain, as in
        etcd, whatever their hosts are called, unless we trust an authority of our own.

        :param seconds: time limit for an attempt to connect, before the handshake.
        :raises ValueError: as :func:`kvd.net.listeners.listeners.endpoint`.
        """
        trusted = self.peer.settings.trusted_ca_file
        domain = "" if trusted else self._config.discovery_srv
        return self._outbound_endpoint(self.peer, url, seconds, host=domain)

    def connect_to_client_url(
        self, url: str, *, seconds: float = CONNECT_SECONDS
    ) -> IStreamClientEndpoint:
        """Make the endpoint that connects to a member's client URL, for a proxy."""
        settings = self.client.settings
        own = settings.is_set or settings.trusted_ca_file
        return self._outbound_endpoint(self.client if own else self.peer, url, seconds)

    def _outbound_endpoint(
        self, port: TlsPort, url: str, seconds: float, host: str = ""
    ) -> IStreamClientEndpoint:
        if urlsplit(url).scheme != "https":
            return endpoint(self._reactor, url, seconds=seconds)
        plain = url.replace("https:", "http:", 1)
        tcp_endpoint = endpoint(self._reactor, plain, seconds=seconds)
        return port.endpoint(tcp_endpoint, host or _host_of(url))

    def _renew(self) -> bool:
        """Renew our self-signed certificates that end soon."""
        renewed = False
        for port in (self.client, self.peer):
            settings = port.settings
            if not settings.auto_tls_dir:
                continue
            own, key = port.material.chain[0], port.material.key
            if own.issuer != own.subject or not isinstance(
                key, EllipticCurvePrivateKey
            ):
                continue  # an operator has put another certificate there
            if days_left(own.not_valid_after_utc, now=self._now()) <= WARN_DAYS:
                try:
                    # With the same key only one file changes, so that key and certificate always match.
                    self._issue(settings, key)
                    renewed = True
                except ConfigError as error:
                    for line in error.problems:
                        self._log.error("{line}", line=line)
        return renewed

    def _issue(
        self, settings: TlsSettings, key: EllipticCurvePrivateKey | None = None
    ) -> None:
        issued = issue(
            None,
            "kvd",
            hosts=sorted(self._hosts()),
            usage=BOTH,
            now=self._now(),
            days=_SELF_SIGNED_DAYS,
            key=key,
        )
        try:
            os.makedirs(settings.auto_tls_dir, mode=0o700, exist_ok=True)
            if key is None:
                write_private(settings.key_file, issued.key_pem)
            write_private(settings.cert_file, issued.certificate_pem)
        except OSError as error:
            reason = error.strerror or str(error)
            option = settings.option("auto-tls")
            raise ConfigError(
                [f"{option}: {settings.auto_tls_dir}: {reason}"]
            ) from error
        self._log.info(
            "generated a self-signed certificate in {folder}; it encrypts traffic but "
            "does not prove this member's identity",
            folder=settings.auto_tls_dir,
        )

    def _hosts(self) -> set[str]:
        config = self._config
        urls: Sequence[str] = (
            *config.client_urls,
            *config.advertise_client_urls,
            *config.listen_peer_urls,
            *config.initial_advertise_peer_urls,
        )
        return {host for host in map(_host_of, urls) if host}


def _host_of(url: str) -> str:
    """The host as certificates have it: without the zone of an address."""
    return (urlsplit(url).hostname or "").partition("%")[0]


def _read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read(FILE_BYTES_MAX + 1)
