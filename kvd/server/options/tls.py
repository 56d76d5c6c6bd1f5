"""etcd's TLS options, which exist for both the client port and the peer port."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvd.server.options.option import Option
from kvd.server.options.values import Boolean, Choice, CipherSuites, StringList, Text

_FILE: Final = Text("FILE", path=True)
_VERSIONS: Final = Choice(("", "TLS1.2", "TLS1.3"))


def _port_tls_options(
    port: str, others: str, certificates: str, *, auth: str, allowed_cn: str = ""
) -> Iterator[Option]:
    """
    Yield the TLS options of the client port or the peer port.

    :param others: the help text's name for those who connect to the port.
    :param certificates: the help text's name for their certificates.
    :param auth: the help text of ``client-cert-auth``.
    :param allowed_cn: how ``cert-allowed-cn`` differs from etcd.
    """
    prefix = "" if port == "client" else f"{port}-"
    yield Option(
        f"{prefix}cert-file",
        _FILE,
        f"TLS certificate for https {port} URLs, including its chain",
    )
    yield Option(
        f"{prefix}key-file", _FILE, f"unencrypted private key for {prefix}cert-file"
    )
    yield Option(f"{prefix}client-cert-auth", Boolean(), auth)
    yield Option(
        f"{prefix}trusted-ca-file",
        _FILE,
        f"CA certificates used to verify {others}; setting this makes {certificates} "
        "mandatory",
    )
    yield Option(
        f"{prefix}ca-file",
        _FILE,
        (
            f"legacy option that combines {prefix}trusted-ca-file and "
            f"{prefix}client-cert-auth"
        ),
        difference="This option exists in etcd 3.2 but not in 3.4",
    )
    yield Option(
        f"{prefix}auto-tls",
        Boolean(),
        f"if {prefix}cert-file is not set, generate a self-signed certificate in "
        f"data-dir/fixtures/{port}",
    )
    yield Option(
        f"{port}-crl-file",
        _FILE,
        f"certificate revocation list (CRL) for {certificates}",
        difference=f"The CRL must be issued by a CA in {prefix}trusted-ca-file",
    )
    yield Option(
        f"{port}-cert-allowed-cn",
        StringList(),
        f"allowed common names (CN) of {certificates}; empty allows any",
        difference=allowed_cn,
    )
    yield Option(
        f"{port}-cert-allowed-hostname",
        StringList(),
        f"allowed host names; {certificates} must be valid for one of them; empty "
        "allows any",
    )


TLS: Final = (
    *_port_tls_options(
        "client",
        "clients",
        "client certificates",
        auth=(
            "require client certificates (mutual TLS); with authentication enabled, "
            "the common name (CN) is the user name"
        ),
        allowed_cn="In etcd this can be set only in the configuration file",
    ),
    *_port_tls_options(
        "peer",
        "peers",
        "peer certificates",
        auth="require certificates from peers (mutual TLS)",
    ),
    Option(
        "peer-client-cert-file",
        _FILE,
        "TLS certificate for outgoing peer connections; empty uses peer-cert-file",
    ),
    Option(
        "peer-client-key-file",
        _FILE,
        "unencrypted private key for peer-client-cert-file",
    ),
    Option(
        "cipher-suites",
        CipherSuites(),
        "allowed TLS 1.2 cipher suites, using Go's names; empty allows those with "
        "forward secrecy and AEAD",
        difference="Suites without forward secrecy, or with RC4 or 3DES, are rejected",
    ),
    Option("tls-min-version", _VERSIONS, "minimum TLS version; empty means TLS1.2"),
    Option("tls-max-version", _VERSIONS, "maximum TLS version; empty means no limit"),
)
