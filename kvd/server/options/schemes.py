"""Checks the TLS options against the schemes of the URLs, in etcd's words."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import urlsplit

from kvd.base.gocompat.urls import normalize_ip
from kvd.config import Config
from kvd.net.tls.settings import TlsSettings, tls_settings
from kvd.server.options.option import Setting, problem


def scheme_problems(config: Config, given: Mapping[str, Setting]) -> Iterator[str]:
    """Describe each option that TLS lacks, one line each."""
    clients, peers = tls_settings(config)
    yield from _problems("client", config.client_urls, clients, given)
    yield from _problems("peer", config.listen_peer_urls, peers, given)
    metrics = _first_secure(config.listen_metrics_urls)
    if metrics and not clients.is_set:
        yield problem(
            given,
            "listen-metrics-urls",
            "TLS key/cert (--cert-file, --key-file) must be provided for metrics url "
            f"{metrics} with HTTPS scheme",
        )


def _problems(
    what: str, urls: Sequence[str], tls: TlsSettings, given: Mapping[str, Setting]
) -> Iterator[str]:
    cert, key = tls.option("cert-file"), tls.option("key-file")
    secure = _first_secure(urls)
    if bool(tls.cert_file) is not bool(tls.key_file):
        missing, there = (key, cert) if tls.cert_file else (cert, key)
        yield problem(
            given, missing, f"must be set together with {there}", source=there
        )
    elif secure and not tls.is_set:
        yield problem(
            given,
            cert,
            f"TLS key/cert (--{cert}, --{key}) must be provided for {what} url "
            f"{secure} with HTTPS scheme",
            source=f"listen-{what}-urls",
        )
    if tls.client_cert_auth and not tls.trusted_ca_file:
        ca, asking = tls.option("trusted-ca-file"), tls.option("client-cert-auth")
        yield problem(given, ca, f"must be set when {asking} is enabled", source=asking)


def _first_secure(urls: Sequence[str]) -> str:
    """The first https URL, empty when there is none."""
    return next((url for url in urls if url.startswith("https:")), "")


def scheme_warnings(config: Config) -> Iterator[str]:
    """Warn of certificates and rules that the URLs do not use."""
    clients, peers = tls_settings(config)
    for what, urls, tls in (
        ("client", config.client_urls, clients),
        ("peer", config.listen_peer_urls, peers),
    ):
        for url in urls:
            begin = f"the scheme of {what} url {url} is HTTP while "
            if url.startswith("http:") and tls.is_set and not tls.folder:
                yield (
                    f"{begin}{tls.prefix}key/cert files are set; this URL does not "
                    "use TLS"
                )
            if url.startswith("http:") and tls.client_cert_auth:
                asking = tls.option("client-cert-auth")
                yield (
                    f"{begin}{asking} is enabled; this URL does not check client "
                    "certificates"
                )


def open_peer_urls(config: Config) -> tuple[str, ...]:
    """Find peer URLs that other machines reach without showing a certificate."""
    _, tls = tls_settings(config)
    return tuple(
        url
        for url in config.listen_peer_urls
        if not _is_loopback(urlsplit(url).hostname or "")
        and not (url.startswith("https:") and tls.asks_for_certificates)
    )


def _is_loopback(host: str) -> bool:
    address = normalize_ip(host)
    return bool(address) and ipaddress.ip_address(address).is_loopback
