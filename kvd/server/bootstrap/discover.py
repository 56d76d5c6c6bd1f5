"""Finds the founding members through a discovery service or the DNS."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.errors import ConfigError
from kvd.replica.storage.persistence import Storage
from kvd.server.bootstrap.identity import token_of
from kvd.server.discovery.failures import (
    AlreadyRegistered,
    DiscoveryFailed,
    DuplicateName,
    Founders,
)
from kvd.server.discovery.registry import Fetch, Registry
from kvd.server.discovery.srv import Records, SrvDiscovery
from kvd.server.discovery.token import TokenDiscovery
from kvd.server.options.values import Members
from kvd.store.membership.members import member_id_of


@attrs.define(kw_only=True, eq=False)
class FounderDiscovery:
    """
    Finds the founding members through the discovery service or the DNS.

    :param fetch: asks the service; None: by HTTP on the reactor.
    :param records: the DNS; None: the name servers of the configuration.
    """

    _log = Logger()

    _config: Config
    _reactor: Reactor
    _fetch: Fetch | None = None
    _records: Records | None = None

    async def find(self, *, registrations: Storage, again: bool) -> Config:
        """
        Give the same configuration with an ``initial_cluster``. Cancelling ends the
        search.

        :param again: an attempt of this very member was cut short, whatever the notes
            say.
        :raises DiscoveryFailed: there is none for this member.
        """
        config = self._config
        if config.discovery:
            place = f"{self._member_id()} at {config.discovery}"
            again = again or await registrations.has_registered(place)
            discovery = self._by_token(
                again=again, before=partial(registrations.register, place)
            )
            founders = await discovery.join()
        else:
            founders = await self._by_srv().join()
        return attrs.evolve(config, initial_cluster=founders)

    async def find_peer_urls(self) -> tuple[str, ...]:
        """
        Find the peer URLs of the founders, for a process that is none of them.

        :raises ConfigError: there are none.
        """
        discovery: TokenDiscovery | SrvDiscovery = (
            self._by_token() if self._config.discovery else self._by_srv()
        )
        try:
            return peer_urls(await discovery.observe())
        except DiscoveryFailed as failed:
            raise ConfigError(lines_about(failed, self._config)) from None

    def _member_id(self) -> str:
        urls = self._config.initial_advertise_peer_urls
        return f"{member_id_of(urls, token_of(self._config)):x}"

    def _by_token(
        self,
        *,
        again: bool = False,
        before: Callable[[], Deferred[None]] = lambda: succeed(None),
    ) -> TokenDiscovery:
        # Few members need Twisted's HTTP client.
        from kvd.server.discovery.fetch import HttpFetch, agent_of  # noqa: PLC0415

        config = self._config
        urls, proxy = config.initial_advertise_peer_urls, config.discovery_proxy
        fetch = self._fetch or HttpFetch(
            agent=agent_of(self._reactor, proxy),
            clock=self._reactor,
            is_proxied=bool(proxy),
        )
        self._log.info(
            "discovering the other initial members through the discovery service "
            "{url}{proxy}",
            url=config.discovery,
            proxy=f" via proxy {proxy}" if proxy else "",
        )
        return TokenDiscovery(
            registry=Registry(url=config.discovery, fetch=fetch),
            clock=self._reactor,
            url=config.discovery,
            member_id=self._member_id(),
            value=Members().show(((config.name, tuple(sorted(urls))),)),
            read=Members().read,
            may_be_ours=again,
            before=before,
        )

    def _by_srv(self) -> SrvDiscovery:
        from kvd.server.discovery.dns_client import DnsRecords  # noqa: PLC0415 -- few need its DNS

        config = self._config
        self._log.info(
            "discovering the initial members from the DNS SRV records of {domain}",
            domain=config.discovery_srv,
        )
        return SrvDiscovery(
            records=self._records or DnsRecords(self._reactor, config.name_servers),
            clock=self._reactor,
            domain=config.discovery_srv,
            suffix=config.discovery_srv_name,
            name=config.name,
            advertised=config.initial_advertise_peer_urls,
            read=Members().read,
        )


def peer_urls(founders: Founders) -> tuple[str, ...]:
    """The peer URLs of all founders."""
    return tuple(url for _, urls in founders for url in urls)


def lines_about(failed: DiscoveryFailed, config: Config) -> list[str]:
    """Describe a failed discovery and its remedies, in etcd's words."""
    url = config.discovery
    if not url:
        return [f"discovery-srv: {failed}"]
    if isinstance(failed, AlreadyRegistered):
        advice = (
            f'member "{config.name}" has previously registered with discovery service '
            f"token ({url}).\n"
            "But kvd could not find valid cluster configuration in the given data dir "
            f"({config.data_dir}).\n"
            "Please check the given data dir path if the previous bootstrap succeeded\n"
            "or use a new discovery token if the previous bootstrap failed."
        )
    elif isinstance(failed, DuplicateName):
        advice = (
            "member with duplicated name has registered with discovery service token"
            f"({url}).\n"
            "please check (cURL) the discovery token for more information.\n"
            "please do not reuse the discovery token and generate a new one to "
            "bootstrap the cluster."
        )
    else:
        advice = (
            f"discovery token {url} was used, but failed to bootstrap the cluster.\n"
            "please generate a new discovery token and try to bootstrap again."
        )
    return [f"failed to join discovery cluster ({failed})", *advice.split("\n")]
