"""Maps etcd's former and nested names to options, and suggests names for typos."""

import difflib
from typing import Final

from kvd.config.options import BY_NAME, OLD_NAMES
from kvd.server.options.unsupported_options import UNSUPPORTED_BY_NAME

FILE_FLAGS: Final = ("config", "config-file")
_EXPERIMENTAL: Final = "experimental-"

_DISCOVERY_KEYS: Final = (
    "endpoints request-timeout dial-timeout keepalive-time keepalive-timeout"
)
_DISCOVERY_TLS: Final = "cert key cacert insecure-transport insecure-skip-tls-verify"
_TLS_KEYS: Final = (
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
    "ca-file",
)
_CLIENT_KEYS: Final = {
    **{key: key for key in _TLS_KEYS},
    "allowed-cn": "client-cert-allowed-cn",
    "allowed-hostname": "client-cert-allowed-hostname",
    "crl-file": "client-crl-file",
}
_PEER_KEYS: Final = {
    **{key: f"peer-{key}" for key in _TLS_KEYS},
    "allowed-cn": "peer-cert-allowed-cn",
    "allowed-hostname": "peer-cert-allowed-hostname",
    "skip-client-san-verification": "peer-skip-client-san-verification",
    "crl-file": "peer-crl-file",
    "cert-allowed-cn": "peer-cert-allowed-cn",
    "cert-allowed-hostname": "peer-cert-allowed-hostname",
}
TLS_SECTIONS: Final = {
    f"{port}-transport-security": keys | {option: option for option in keys.values()}
    for port, keys in (("client", _CLIENT_KEYS), ("peer", _PEER_KEYS))
}
"""
Maps etcd's TLS sections, and their keys, to option names. An option's own name is a key
too, although etcd ignores it there.
"""
# Maps all nested sections of etcd's configuration file in the same way.
SECTIONS: Final = {
    **TLS_SECTIONS,
    "socket-options": {
        "reuse-port": "socket-reuse-port",
        "reuse-address": "socket-reuse-address",
    },
    "discovery-config": {"token": "discovery-token", "client": "discovery-client"},
    "discovery-client": {
        "secure": "discovery-secure",
        "auth": "discovery-auth",
        **{key: f"discovery-{key}" for key in _DISCOVERY_KEYS.split()},
    },
    "discovery-secure": {key: f"discovery-{key}" for key in _DISCOVERY_TLS.split()},
    "discovery-auth": {"username": "discovery-user", "password": "discovery-password"},
}


def current_option_name(name: str) -> str:
    """
    Return the current name of an option that may have been renamed.

    For example, etcd 3.6 dropped the ``experimental-`` prefix from most options. An
    unknown name is returned unchanged.
    """
    name = OLD_NAMES.get(name, name)
    plain = name.removeprefix(_EXPERIMENTAL)
    option = BY_NAME.get(plain)
    is_known = plain in UNSUPPORTED_BY_NAME or (
        option is not None and not option.kvd_only
    )
    return plain if is_known else name


def closest_option_name(name: str, *, section: str = "") -> str:
    """
    Return the option that a misspelled name most resembles, or an empty string.

    :param section: the section of the configuration file that contains the name.
    """
    # Suggest only options that kvd supports.
    names = SECTIONS.get(section) or [*BY_NAME, *OLD_NAMES, *FILE_FLAGS]
    return next(iter(difflib.get_close_matches(name, names, n=1, cutoff=0.75)), "")
