"""Creates OpenSSL contexts. Reloading the TLS files creates new ones."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeAlias, cast

import attrs
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from OpenSSL import SSL, crypto

from kvd.config.ciphers import SUITES_1_3, openssl_cipher_list
from kvd.errors import ConfigError
from kvd.net.certificate_names import PARSE_ERRORS, NameKey, normalize_name
from kvd.net.tls.material import TlsMaterial, utc_now
from kvd.net.tls.rejections import (
    SELF_SIGNED_ERROR,
    VerifiedConnection,
    describe_verify_error,
    error_text,
)
from kvd.net.tls.same_name_issuer import is_signed_by_trusted_ca
from kvd.net.tls.settings import TlsSettings

# A client that reconnects within this time can resume its session. Reloading the files
# creates a new context, which cannot resume old sessions, so a revocation takes effect
# immediately.
_SESSION_SECONDS: Final = 300
_VERSIONS: Final = {"TLS1.2": SSL.TLS1_2_VERSION, "TLS1.3": SSL.TLS1_3_VERSION}
_HTTP: Final = b"http/1.1"
_HTTP2: Final = b"h2"

_Verify: TypeAlias = Callable[[SSL.Connection, crypto.X509, int, int, int], bool]


def inbound_context(settings: TlsSettings, material: TlsMaterial) -> SSL.Context:
    """
    Create the OpenSSL context for inbound connections.

    :raises ConfigError: OpenSSL rejects the certificate, the key or the cipher suites.
    """
    context = _base_context(settings, material)
    context.set_session_id(b"kvd")
    context.set_session_cache_mode(SSL.SESS_CACHE_SERVER)
    context.set_timeout(_SESSION_SECONDS)
    context.set_options(SSL.OP_CIPHER_SERVER_PREFERENCE)
    context.set_alpn_select_callback(_select_protocol)
    if settings.requires_client_certificates:
        for authority in material.authorities:
            context.add_client_ca(authority)
        mode = SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT
        context.set_verify(mode, _make_verify_callback(material))
    return context


def outbound_context(settings: TlsSettings, material: TlsMaterial) -> SSL.Context:
    """
    Create the OpenSSL context for outbound connections.

    The server's certificate must be signed by a configured CA, or by a system CA if
    none is configured. ``auto-tls`` certificates have no common CA, so those
    connections are encrypted but not authenticated, as in etcd.
    """
    if material.client_chain:
        material = attrs.evolve(
            material, chain=material.client_chain, key=material.client_key
        )
    context = _base_context(settings, material)
    if not settings.verifies_servers:
        context.set_verify(SSL.VERIFY_NONE)
        return context
    if not material.authorities:
        context.set_default_verify_paths()
    context.set_verify(SSL.VERIFY_PEER, _make_verify_callback(material))
    return context


def _base_context(settings: TlsSettings, material: TlsMaterial) -> SSL.Context:
    context = SSL.Context(SSL.TLS_METHOD)
    oldest, newest = settings.versions
    if settings.cipher_suites and SUITES_1_3.issuperset(settings.cipher_suites):
        # require TLS 1.3, because all configured cipher suites are TLS 1.3 suites
        oldest = "TLS1.3"
    context.set_min_proto_version(_VERSIONS.get(oldest, SSL.TLS1_2_VERSION))
    context.set_max_proto_version(_VERSIONS.get(newest, 0))
    context.set_options(SSL.OP_NO_COMPRESSION | SSL.OP_NO_RENEGOTIATION)
    # Let OpenSSL free a connection's 32 KiB of buffers while it is idle, as most
    # connections are.
    context.set_mode(SSL.MODE_RELEASE_BUFFERS)
    try:
        context.set_cipher_list(openssl_cipher_list(settings.cipher_suites))
        if material.chain and material.key is not None:
            context.use_certificate(material.chain[0])
            for certificate in material.chain[1:]:
                context.add_extra_chain_cert(certificate)
            # The cast names only two key types, but any type that OpenSSL supports
            # works.
            key = cast("rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey", material.key)
            context.use_privatekey(key)
            context.check_privatekey()
    except (SSL.Error, crypto.Error, TypeError) as error:
        option = settings.option_name("cert-file")
        raise ConfigError(
            [f"{option}: cannot use {settings.cert_file}: {error_text(error)}"]
        ) from error
    store = context.get_cert_store()
    if store is not None:
        try:
            for authority in material.authorities:
                store.add_cert(crypto.X509.from_cryptography(authority))
        except crypto.Error as error:
            option, path = (
                settings.option_name("trusted-ca-file"),
                settings.trusted_ca_file,
            )
            raise ConfigError(
                f"{option}: cannot use {path}: {error_text(error)}"
            ) from error
    return context


def _make_verify_callback(material: TlsMaterial) -> _Verify:
    """
    Return an OpenSSL verify callback that records why it rejects a certificate.

    The callback must not raise, because that would be logged as an internal error on
    every handshake.
    """
    revoked = material.revoked

    def has_same_name_issuer(certificate: x509.Certificate) -> bool:
        authorities = (
            ca for ca in material.authorities if _revocation_key(ca) not in revoked
        )
        return is_signed_by_trusted_ca(certificate, authorities, now=utc_now())

    def verify(
        connection: SSL.Connection,
        presented: crypto.X509,
        error_number: int,
        _depth: int,
        ok: int,
    ) -> bool:
        reason = "" if ok else describe_verify_error(error_number)
        certificate = None
        try:
            certificate = presented.to_cryptography()
            if error_number == SELF_SIGNED_ERROR and has_same_name_issuer(certificate):
                reason = ""
            if not reason and revoked and _revocation_key(certificate) in revoked:
                reason = "it has been revoked"
        except PARSE_ERRORS:
            reason = reason or "it cannot be parsed"
        if reason and isinstance(connection, VerifiedConnection):
            connection.rejection.record(certificate, reason)
        return not reason

    return verify


def _revocation_key(certificate: x509.Certificate) -> tuple[NameKey, int]:
    return normalize_name(certificate.issuer), certificate.serial_number


def _select_protocol(connection: SSL.Connection, offered: list[bytes]) -> Any:  # noqa: ANN401 -- the sentinel's type is private
    """
    Select the ALPN protocol: HTTP/2 if the port supports it, else HTTP/1.1.

    If the client offers neither, the handshake continues without ALPN.
    """
    speaks_http2 = (
        isinstance(connection, VerifiedConnection) and connection.speaks_http2
    )
    if speaks_http2 and _HTTP2 in offered:
        return _HTTP2
    return _HTTP if _HTTP in offered else SSL.NO_OVERLAPPING_PROTOCOLS
