"""Lowers the defaults that bound a member's memory, so that it fits a memory limit."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

import attrs

from kvd.config import DEFAULT_QUOTA_BYTES, Config

_MIB: Final = 1 << 20
# The interpreter, the code, and the buffers that do not grow with the store.
_FIXED_BYTES: Final = 128 * _MIB
_LIMIT_BYTES_MIN: Final = 256 * _MIB
# A member that installs a snapshot briefly holds two stores, and its Raft log can be as
# large as a third one.
_STORE_DIVISOR: Final = 4
# Requests can use more memory than they are charged, so clients get half of the rest.
_CLIENTS_DIVISOR: Final = 8
# The client budget covers neither a connection (37 KiB with TLS) nor a TLS handshake in
# progress (46 KiB). Both get the same limit, so that all clients can reconnect at once.
_CONNECTIONS_DIVISOR: Final = 160 << 10


def fit_memory_limit(
    config: Config, given: Container[str], limit_bytes: int
) -> tuple[Config, list[str]]:
    """
    Derive the default storage quota and client limits from a memory limit.

    A default is never raised, and an option that was set explicitly is never changed.

    :param given: the names of the options that were set explicitly.
    :param limit_bytes: the process's memory limit, or 0 if it has none.
    :return: the configuration, and the messages to log about it.
    """
    if not limit_bytes:
        return config, []
    available = max(limit_bytes, _LIMIT_BYTES_MIN) - _FIXED_BYTES
    store, clients = available // _STORE_DIVISOR, available // _CLIENTS_DIVISOR
    connections = available // _CONNECTIONS_DIVISOR
    limit = f"the memory limit of {limit_bytes // _MIB} MiB"
    messages = []
    if limit_bytes < _LIMIT_BYTES_MIN:
        messages.append(
            f"{limit} is too low, so this member may be killed under load; raise it to "
            f"at least {_LIMIT_BYTES_MIN // _MIB} MiB"
        )

    def fit(option: str, value: int, most: int, *, is_given: bool) -> int:
        if 0 <= value <= most:
            return value
        size = f" ({most // _MIB} MiB)" if "bytes" in option else ""
        messages.append(
            f"{option}: {value} does not fit {limit}, so this member may be killed; "
            f"raise the limit, or lower the option to {most}"
            if is_given
            else f"{option}: using {most}{size} to fit {limit}"
        )
        return value if is_given else most

    def fit_default(option: str, most: int) -> int:
        value = getattr(config, option.replace("-", "_"))
        return fit(option, value, most, is_given=option in given)

    quota = config.quota_backend_bytes
    fitted = attrs.evolve(
        config,
        quota_backend_bytes=fit(
            "quota-backend-bytes",
            quota or DEFAULT_QUOTA_BYTES,
            store,
            is_given=bool(quota),
        ),
        client_memory_bytes=fit_default("client-memory-bytes", clients),
        outbox_bytes_max=fit_default("outbox-bytes-max", store),
        connections_max=fit_default("connections-max", connections),
        tls_handshakes_max=fit_default("tls-handshakes-max", connections),
    )
    return (fitted if messages else config), messages
