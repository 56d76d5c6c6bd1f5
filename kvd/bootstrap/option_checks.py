"""Validates the options that a member needs to bootstrap or join a cluster."""

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet

from kvd.base.gocompat.urls import UrlAddress, normalize_ip, parse_address
from kvd.config import Config
from kvd.config.setting import Setting, format_problem
from kvd.errors import ConfigError

type ResolvedUrls = Mapping[str, AbstractSet[UrlAddress]]
"""Maps each URL to the addresses that it resolves to."""


def bootstrap_problems(
    config: Config,
    given: Mapping[str, Setting],
    unreliable: AbstractSet[str] = frozenset(),
) -> Iterator[str]:
    """
    Yield an error for each option that prevents bootstrapping or joining a cluster.

    These checks apply only to a member without data. Once its identity is on disk, the
    ``initial-*`` options are ignored.

    :param unreliable: the options whose values could not be read. Conflicts that
        involve them could be spurious, and are not reported.
    """
    if config.force_new_cluster:
        yield format_problem(
            given,
            "force-new-cluster",
            f"{config.data_dir} contains no member data; set data-dir to a member's "
            "data directory or a backup, or omit force-new-cluster for a first start",
        )
        return
    if config.autopilot or "autopilot" in unreliable:
        return  # With autopilot, a member can join even if initial-cluster omits it.
    if config.read_replica and config.initial_cluster_state == "new":
        yield format_problem(
            given,
            "read-replica",
            "a read replica cannot bootstrap a cluster; add it with kvctl member add "
            "--read-replica, and set the variables that the command prints",
        )
    if config.discovery_service and config.initial_cluster_state == "existing":
        yield format_problem(
            given,
            "discovery" if config.discovery else "discovery-endpoints",
            "discovery URL should not be set when joining existing initial cluster",
        )
    if "initial-cluster" in unreliable or not config.initial_cluster:
        return
    members = dict(config.initial_cluster)
    if "name" in unreliable:
        # The name option is invalid, so this member cannot be looked up in
        # initial-cluster.
        pass
    elif config.name not in members:
        yield format_problem(
            given,
            "initial-cluster",
            f'couldn\'t find local name "{config.name}" in the initial cluster '
            "configuration",
        )
    elif (
        "initial-advertise-peer-urls" not in unreliable
        # A joining member may advertise URLs that differ from initial-cluster.
        and config.initial_cluster_state == "new"
    ):
        yield from _advertised_url_problems(config, members[config.name], given)
    urls = [url for _, urls in config.initial_cluster for url in urls]
    if len(set(map(parse_address, urls))) != len(urls):
        text = ",".join(
            f"{name}={url}" for name, urls in sorted(members.items()) for url in urls
        )
        duplicate = f"initial cluster {text} has duplicate url"
        yield format_problem(given, "initial-cluster", duplicate)


def _advertised_url_problems(
    config: Config, own: tuple[str, ...], given: Mapping[str, Setting]
) -> Iterator[str]:
    """
    Check the advertised peer URLs against this member's ``initial-cluster`` entry.

    Only IP addresses are compared here. Different host names may resolve to the same
    address, so they are resolved and compared when the member starts.
    """
    advertised = config.initial_advertise_peer_urls
    if all(normalize_ip(parse_address(url).host) for url in (*own, *advertised)):
        addresses = (
            {url: {parse_address(url)} for url in urls} for urls in (own, advertised)
        )
        for option, difference, _ in peer_url_differences(config.name, *addresses):
            yield format_problem(given, option, difference)


def peer_url_differences(
    name: str, own: ResolvedUrls, advertised: ResolvedUrls
) -> Iterator[tuple[str, str, ResolvedUrls]]:
    """
    Compare this member's URLs in ``initial-cluster`` with its advertised peer URLs.

    :return: for each mismatch, the option at fault, etcd's error message, and the URLs
        that have no counterpart.
    """
    missing, extra = _unmatched_urls(own, advertised), _unmatched_urls(advertised, own)
    if missing:
        entries = ",".join(f"{name}={url}" for url in missing)
        line = (
            f"--initial-cluster has {entries} but missing from "
            f"--initial-advertise-peer-urls={','.join(advertised)}"
        )
        yield "initial-advertise-peer-urls", line, missing
    if extra:
        entries = ",".join(f"{name}={url}" for url in own)
        line = (
            f"--initial-advertise-peer-urls has {','.join(extra)} but missing from "
            f"--initial-cluster={entries}"
        )
        yield "initial-cluster", line, extra


def _unmatched_urls(urls: ResolvedUrls, others: ResolvedUrls) -> ResolvedUrls:
    other_addresses = set().union(*others.values())
    return {
        url: addresses
        for url, addresses in urls.items()
        if other_addresses.isdisjoint(addresses)
    }


def reject_bootstrap(config: Config, why_not_new: str) -> None:
    """
    Let an empty member continue only if its disk is there, or if it joins a cluster.

    :param why_not_new: why the disk may be missing, or an empty string.
    :raises ConfigError: with that reason.
    """
    if why_not_new and config.initial_cluster_state != "existing":
        raise ConfigError(why_not_new)
