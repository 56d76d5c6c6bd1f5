"""Extracts the TLS settings of the client and peer ports from the configuration."""

import os
from typing import Any, Final

import attrs

from kvd.config import Config
from kvd.config.ciphers import INSECURE_SUITES

# The subdirectory of the data directory for self-signed certificates, as in etcd.
_FIXTURES: Final = "fixtures"


@attrs.frozen(kw_only=True)
class TlsSettings:
    """
    The TLS options of the client port or the peer port.

    :ivar prefix: the prefix of the option names in error messages, ``peer-`` or "".
    :ivar auto_tls_dir: the directory for the ``auto-tls`` certificate, or "" if none is
        generated.
    :ivar client_cert_file: the certificate for outbound connections, if it is not
        ``cert_file``.
    :ivar skips_verification: true to accept any server certificate.
    :ivar client_cert_auth: true if clients must present a certificate signed by a CA in
        ``trusted_ca_file``. As in etcd, setting that file also requires one.
    :ivar allowed_cn: the allowed common names of client certificates. Empty allows any.
    :ivar allowed_hostname: host names, one of which a client certificate must match.
        Empty allows any.
    :ivar cipher_suites: Go's names of the TLS 1.2 suites to enable. Empty selects the
        defaults.
    :ivar versions: the minimum and maximum version, such as ``TLS1.2``. Empty strings
        mean TLS 1.2 and no maximum.
    """

    prefix: str = ""
    cert_file: str = ""
    key_file: str = ""
    client_cert_file: str = ""
    client_key_file: str = ""
    skips_verification: bool = False
    trusted_ca_file: str = ""
    crl_file: str = ""
    auto_tls_dir: str = ""
    client_cert_auth: bool = False
    allowed_cn: tuple[str, ...] = ()
    allowed_hostname: tuple[str, ...] = ()
    cipher_suites: tuple[str, ...] = ()
    versions: tuple[str, str] = ("", "")

    @property
    def requires_client_certificates(self) -> bool:
        """Whether clients must present a certificate."""
        return self.client_cert_auth or bool(self.trusted_ca_file)

    @property
    def verifies_servers(self) -> bool:
        """Whether outbound connections check the server's certificate."""
        return not (self.auto_tls_dir or self.skips_verification)

    @property
    def has_certificate(self) -> bool:
        """Whether the port has a certificate, either configured or generated."""
        return bool(self.cert_file or self.key_file or self.auto_tls_dir)

    def option_name(self, name: str) -> str:
        """Return an option's name for this port, such as ``peer-cert-file``."""
        if name == "crl-file":
            return f"{self.prefix or 'client-'}{name}"
        if self.prefix == "discovery-":
            name = name.removesuffix("-file").replace("trusted-ca", "cacert")
        return self.prefix + name


def tls_settings(config: Config) -> tuple[TlsSettings, TlsSettings]:
    """Return the TLS settings of the client port and of the peer port."""
    return _settings_for_port("client", "", config), _settings_for_port(
        "peer", "peer-", config
    )


def _settings_for_port(port: str, prefix: str, config: Config) -> TlsSettings:
    def option_value(name: str) -> Any:  # noqa: ANN401 -- options of the same name have one type
        return getattr(config, name.replace("-", "_"))

    cert_file = option_value(f"{prefix}cert-file")
    key_file = option_value(f"{prefix}key-file")
    old_ca_file, auto_tls_dir = option_value(f"{prefix}ca-file"), ""
    if option_value(f"{prefix}auto-tls") and not (cert_file or key_file):
        auto_tls_dir = os.path.join(os.path.abspath(config.data_dir), _FIXTURES, port)
        cert_file = os.path.join(auto_tls_dir, "cert.pem")
        key_file = os.path.join(auto_tls_dir, "key.pem")
    return TlsSettings(
        prefix=prefix,
        cert_file=cert_file,
        key_file=key_file,
        client_cert_file=config.peer_client_cert_file if port == "peer" else "",
        client_key_file=config.peer_client_key_file if port == "peer" else "",
        trusted_ca_file=option_value(f"{prefix}trusted-ca-file") or old_ca_file,
        crl_file=option_value(f"{port}-crl-file"),
        auto_tls_dir=auto_tls_dir,
        client_cert_auth=option_value(f"{prefix}client-cert-auth") or bool(old_ca_file),
        allowed_cn=option_value(f"{port}-cert-allowed-cn"),
        allowed_hostname=option_value(f"{port}-cert-allowed-hostname"),
        cipher_suites=tuple(
            name for name in config.cipher_suites if name not in INSECURE_SUITES
        ),
        versions=(config.tls_min_version, config.tls_max_version),
    )
