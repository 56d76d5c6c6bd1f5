"""Lowers the defaults that bound a member's memory, so that it fits a memory limit."""

from collections.abc import Container
from typing import Final

import attrs

from kvd.config import DEFAULT_QUOTA_BYTES, Config
from kvd.config.options import MEMORY_LIMIT_BYTES_MIN, STORE_DIVISOR

_MIB: Final = 1 << 20
# Requests can use more memory than they are charged, so clients get less than the rest.
_CLIENTS_DIVISOR: Final = 8
# The client budget covers neither a connection (37 KiB with TLS) nor a TLS handshake in
# progress (46 KiB). Both get the same limit, so that all clients can reconnect at once.
_CONNECTIONS_DIVISOR: Final = 160 << 10


def fit_memory_limit(
    config: Config, given: Container[str], detected_bytes: int
) -> tuple[Config, list[str]]:
    """
    Derive the default storage quota and client limits from a memory limit.

    A default is never raised, and an option that was set explicitly is never changed.

    :param given: the names of the options that were set explicitly.
    :param detected_bytes: the process's memory limit, or 0 if it is unknown. It applies
        unless ``memory-limit-bytes`` is set.
    :return: the configuration, and the messages to log about it.
    """
    limit_bytes = config.memory_limit_bytes or detected_bytes
    if not limit_bytes:
        return config, []
    config = attrs.evolve(config, memory_limit_bytes=limit_bytes)
    available = config.spare_memory_bytes
    store, clients = available // STORE_DIVISOR, available // _CLIENTS_DIVISOR
    connections = available // _CONNECTIONS_DIVISOR
    limit = f"the memory limit of {limit_bytes // _MIB} MiB"
    messages = []
    if limit_bytes < MEMORY_LIMIT_BYTES_MIN:
        messages.append(
            f"{limit} is too low, so this member may be killed under load; raise it to "
            f"at least {MEMORY_LIMIT_BYTES_MIN // _MIB} MiB"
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
    # The option stays 0, because a derived quota is enforced less strictly.
    fit(
        "quota-backend-bytes", quota or DEFAULT_QUOTA_BYTES, store, is_given=bool(quota)
    )
    fitted = attrs.evolve(
        config,
        client_memory_bytes=fit_default("client-memory-bytes", clients),
        outbox_bytes_max=fit_default("outbox-bytes-max", 2 * clients),
        connections_max=fit_default("connections-max", connections),
        tls_handshakes_max=fit_default("tls-handshakes-max", connections),
    )
    return fitted, messages
