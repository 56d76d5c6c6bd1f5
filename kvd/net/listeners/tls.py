"""Sets up TLS for the client port and the peer port from the configuration."""

import os
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Final

import attrs
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from twisted.internet.interfaces import IStreamClientEndpoint

from kvd.base.atomic_file import replace_file
from kvd.base.class_logger import ClassLogger
from kvd.base.disk import RealDisk
from kvd.base.gocompat.url_parts import split_url
from kvd.base.process.key_files import read_key_file
from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.errors import ConfigError
from kvd.net.certificate_validity import FileExpiry
from kvd.net.client_protocol import CERTIFICATE_WARN_DAYS
from kvd.net.hosts import CONNECT_SECONDS
from kvd.net.listeners.listeners import endpoint
from kvd.net.tls.certificates import BOTH, issue
from kvd.net.tls.material import days_left, utc_now
from kvd.net.tls.port import TlsPort
from kvd.net.tls.rotation import CertificateReloader
from kvd.net.tls.settings import TlsSettings, tls_settings

# The validity of a self-signed certificate in days, as in etcd.
_SELF_SIGNED_DAYS: Final = 365.0
_NAMES: Final = ("client", "peer")
# Peers never arrive in crowds, so a higher limit would only let strangers hold memory.
_PEER_HANDSHAKES_MAX: Final = 1_000


def handshakes_max(config: Config) -> int:
    """Return the limit on concurrent TLS handshakes across all ports."""
    return _count_https_urls(config) * config.tls_handshakes_max


def _count_https_urls(config: Config) -> int:
    urls = config.client_urls + config.listen_peer_urls + config.listen_metrics_urls
    return sum(split_url(url).scheme == "https" for url in urls)


@attrs.define(eq=False, slots=False)
class TlsManager:
    """
    Owns the TLS state of the client and peer ports, and reloads their certificates.

    A port without a certificate or a CA has no files to reload. It can still connect to
    a member whose certificate is signed by a system CA.

    :ivar client: TLS for the client port.
    :ivar peer: TLS for inbound and outbound peer connections.
    """

    _log = ClassLogger()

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
                read_file=read_key_file,
                clock=self._reactor,
                handshake_seconds=config.tls_handshake_timeout / 1000,
                pending_max=config.tls_handshakes_max,
            )
            for port_settings, what in zip(settings, _NAMES, strict=True)
        )
        self.peer.pending_max = min(self.peer.pending_max, _PEER_HANDSHAKES_MAX)
        self._rotation = CertificateReloader(
            {
                what: port
                for what, port in zip(_NAMES, (self.client, self.peer), strict=True)
                if port.settings.has_certificate
                or port.settings.client_cert_file
                or port.settings.trusted_ca_file
            },
            clock=self._reactor,
            now=self._now,
            interval_seconds=config.tls_reload_interval / 1000,
            renew=self._renew_certificates,
            diagnose=self._own_certificate_problems,
        )

    def _own_certificate_problems(self, port: TlsPort) -> Iterator[str]:
        config = self._config
        is_peer = port is self.peer
        urls = (
            config.initial_advertise_peer_urls
            if is_peer
            else config.advertise_client_urls
        )
        hosts = [_host_of(url) for url in urls if url.startswith("https:")]
        if not hosts:
            return
        if is_peer and config.discovery_srv and not port.settings.trusted_ca_file:
            hosts = [config.discovery_srv.removesuffix(".")]
        yield from port.own_certificate_problems(dict.fromkeys(hosts))

    def limit_handshakes(self, handshakes: int) -> None:
        """
        Lower the limit on concurrent handshakes, because file descriptors are scarce.
        """
        share = max(handshakes // max(_count_https_urls(self._config), 1), 1)
        for port in (self.client, self.peer):
            port.pending_max = min(port.pending_max, share)

    def start(self) -> None:
        """
        Generate any missing ``auto-tls`` certificates, and load all TLS files.

        :raises ConfigError: with one message for each file that cannot be used.
        """
        problems: list[str] = []
        for port in (self.client, self.peer):
            try:
                settings = port.settings
                if settings.auto_tls_dir and not os.path.exists(settings.cert_file):
                    self._issue_certificate(settings)
                port.load()
            except ConfigError as error:
                problems += error.problems
        if problems:
            raise ConfigError(problems)
        self._rotation.start()

    def stop(self) -> None:
        self._rotation.stop()

    def reload(self) -> None:
        """Reload the certificate, key, CA and CRL files now."""
        self._rotation.reload()

    def handshake_usage(self) -> tuple[int, int]:
        """Return the busiest port's number of handshakes in progress, and its limit."""
        ports = (self.client, self.peer)
        return max((port.pending_handshake_count, port.pending_max) for port in ports)

    def certificate_days_left(self) -> tuple[FileExpiry, ...]:
        """Return when the certificates in each TLS file expire."""
        return self._rotation.days_left()

    def connect(
        self, url: str, *, seconds: float = CONNECT_SECONDS
    ) -> IStreamClientEndpoint:
        """
        Return an endpoint for a member's peer URL, which uses TLS if it is https.

        As in etcd, members found by DNS SRV discovery must have a certificate for the
        discovery domain rather than for their host, unless a trusted CA is configured.

        :param seconds: the TCP connection timeout, which excludes the handshake.
        :raises ValueError: the URL is invalid.
        """
        if split_url(url).scheme != "https":
            return endpoint(self._reactor, url, seconds=seconds)
        trusted = self.peer.settings.trusted_ca_file
        domain = "" if trusted else self._config.discovery_srv.removesuffix(".")
        plain = url.replace("https:", "http:", 1)
        tcp_endpoint = endpoint(self._reactor, plain, seconds=seconds)
        return self.peer.endpoint(tcp_endpoint, domain or _host_of(url))

    def _renew_certificates(self) -> bool:
        """
        Renew ``auto-tls`` certificates that expire soon. Return whether any were
        renewed.
        """
        renewed = False
        for port in (self.client, self.peer):
            settings = port.settings
            if not settings.auto_tls_dir:
                continue
            own, key = port.material.chain[0], port.material.key
            is_self_signed = own.issuer == own.subject
            if not is_self_signed or not isinstance(key, EllipticCurvePrivateKey):
                # Do not renew a certificate that an operator has put in place of the
                # generated one.
                continue
            if (
                days_left(own.not_valid_after_utc, now=self._now())
                <= CERTIFICATE_WARN_DAYS
            ):
                try:
                    # Reuse the key, so that only one file changes and the certificate
                    # always matches the key.
                    self._issue_certificate(settings, key)
                    renewed = True
                except ConfigError as error:
                    for line in error.problems:
                        self._log.error("{line}", line=line)
        return renewed

    def _issue_certificate(
        self, settings: TlsSettings, key: EllipticCurvePrivateKey | None = None
    ) -> None:
        issued = issue(
            None,
            "kvd",
            hosts=sorted(self._configured_hosts()),
            usage=BOTH,
            now=self._now(),
            days=_SELF_SIGNED_DAYS,
            key=key,
        )
        disk = RealDisk()
        try:
            disk.make_directory(os.path.abspath(settings.auto_tls_dir))
            if key is None:
                replace_file(disk, settings.key_file, issued.key_pem)
            replace_file(disk, settings.cert_file, issued.certificate_pem)
        except OSError as error:
            reason = error.strerror or str(error)
            option = settings.option_name("auto-tls")
            raise ConfigError(
                [f"{option}: {settings.auto_tls_dir}: {reason}"]
            ) from error
        self._log.info(
            "generated a self-signed certificate in {directory}; it encrypts traffic "
            "but does not prove this member's identity",
            directory=settings.auto_tls_dir,
        )

    def _configured_hosts(self) -> set[str]:
        config = self._config
        urls = config.client_urls + config.advertise_client_urls
        urls += config.listen_peer_urls + config.initial_advertise_peer_urls
        return {host for host in map(_host_of, urls) if host}


def _host_of(url: str) -> str:
    """Return a URL's host as it appears in certificates, without an IPv6 zone."""
    return split_url(url).host.partition("%")[0]
