"""Replaces advertised default URLs that other machines cannot reach."""

from collections.abc import Callable, Container
from typing import Any, Final
from urllib.parse import SplitResult, urlsplit

import attrs

from kvd.config import Config
from kvd.config.values import DefaultUrls

_ALL_INTERFACES: Final = "0.0.0.0"  # noqa: S104 -- only compared, never bound
_DEFAULTS: Final = Config()


def replace_localhost_defaults(
    config: Config, given: Container[str], default_host: Callable[[], str]
) -> tuple[Config, list[str]]:
    """
    Replace advertised localhost defaults with the address of the default route.

    As in etcd, this applies to a member that listens on 0.0.0.0.

    :param given: the names of the options that were set explicitly.
    :param default_host: returns the address of the default route, or an empty string.
    :return: the new configuration, and warnings to log.
    """
    ports: dict[str, SplitResult] = {}
    for listen, advertised in (
        ("listen_peer_urls", "initial_advertise_peer_urls"),
        ("listen_client_urls", "advertise_client_urls"),
    ):
        first = urlsplit(next(iter(getattr(config, listen)), ""))
        by_default = getattr(config, advertised) == getattr(_DEFAULTS, advertised)
        if first.hostname == _ALL_INTERFACES and by_default:
            ports[advertised] = first
    if not ports:
        return config, []
    host = default_host()
    names = " and ".join(name.replace("_", "-") for name in ports)
    if not host:
        line = (
            f"{names}: listening on {_ALL_INTERFACES} but advertising localhost, which "
            "other machines cannot reach; there is no default route to take an "
            "address from, so set the URL explicitly"
        )
        return config, [line]
    # Any, because the dictionary holds values for options of different types.
    urls: dict[str, Any] = {
        name: DefaultUrls([f"{url.scheme}://{host}:{url.port}"])
        for name, url in ports.items()
    }
    shown = " and ".join(url for (url,) in urls.values())
    own = urls.get("initial_advertise_peer_urls")
    if own and config.initial_cluster and "initial-cluster" not in given:
        urls["initial_cluster"] = ((config.name, own),)
    changed = attrs.evolve(config, **urls)
    return changed, [f"{names}: advertising {shown}, the address of the default route"]
