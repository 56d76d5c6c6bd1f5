"""Gives a member its identity and log: recovered, forced, founded or joined."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, TypeVar

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.errors import ConfigError
from kvd.net.listeners.listeners import Ports
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.open import Opened
from kvd.replica.storage.persistence import Storage
from kvd.replica.transport.connector import Connect
from kvd.replica.transport.founding_port import FoundingTransport
from kvd.replica.transport.settings import PeerIdentity
from kvd.server.bootstrap.agreement import Founding
from kvd.server.bootstrap.directories import storage_settings
from kvd.server.bootstrap.discover import FounderDiscovery, lines_about
from kvd.server.bootstrap.force import FORCED, backup_problem, force, read_membership
from kvd.server.bootstrap.identity import Log, bootstrap_log, founders, identity_of
from kvd.server.bootstrap.join import JoinRequest
from kvd.server.bootstrap.peer_url_check import OwnUrls, addresses_of
from kvd.server.discovery.failures import ClusterIsFull, DiscoveryFailed
from kvd.server.options.checks import founding_problems
from kvd.store.membership.feature_level import NEWEST
from kvd.store.membership.folders import UNKNOWN, Founders
from kvd.store.membership.members import MemberRecord, member_id_of

T = TypeVar("T")


@attrs.define(kw_only=True, eq=False)
class Bootstrap:
    """
    Determines identity and log of a member, once its files are open.

    ::

        data on the disk?  -- yes --> force-new-cluster? -- yes --> the only member
             | no                         | no
             |                            a backup? -- yes --> refused
             |                            | no
             |                          recovered
        joined before? -- yes --> joined again, whatever the options say
             | no
        the founders are to be found? -- yes --> asked for, or refused
             | no                                   |
             +--------------------------------------+
        to join a cluster? -- yes --> the members know it? -- no --> refused
             | no                          | yes
             |                           joined
        one of several founders? -- yes --> the others are asked, until all are there
             | no                            | one knows it       | none does
             |                               refused: it lost     |
             |                               its data             |
             +----------------------------------------------------+
        founded

    :param member_id_of: the id of a founder with these peer URLs, in a cluster of this token.
    :param feature_level_max: the highest that this member can apply.
    :param waiting: told whom the member waits for, in words.
    """

    _log = Logger()

    _config: Config
    _reactor: Reactor
    _connect: Connect
    _peer_ports: Ports
    _wall_time_ns: Callable[[], int]
    _member_id_of: Callable[[Iterable[str], str], int] = member_id_of
    _feature_level_max: int = NEWEST
    _waiting: Callable[[str], None] = lambda _: None
    # The step of the bootstrap that is being waited for, so that it can be cancelled.
    _search: Deferred[Any] | None = attrs.field(default=None, init=False)
    _founders: FoundingTransport | None = attrs.field(default=None, init=False)

    async def begin(
        self, opened: Opened, *, read_seconds: float
    ) -> tuple[Identity, Log]:
        """
        Recover an old member, or write the first entries of a new one.

        :param read_seconds: duration of opening the files, for the log.
        :raises ConfigError: a new member's options do not found a cluster, or do not
            fit the one that it is to join.
        :raises ClusterIsFull: others founded it; this one may become its proxy.
        :raises DataLost: it has run before.
        """
        found = opened.recovered
        for note in found.notes:
            self._log.warn("{note}", note=note)
        if found.identity is not None and (found.snapshot or found.entries):
            if self._config.discovery:
                self._log.warn(
                    "discovery: ignoring {url} because this member already belongs to "
                    "a cluster",
                    url=self._config.discovery,
                )
            return await self._recovered(opened, found.identity, read_seconds)
        if self._config.force_new_cluster:
            raise ConfigError([*founding_problems(self._config, {})])
        if found.identity is not None:
            folder = await opened.persistence.folder()
            if (
                not folder.founders.folder_ids
            ):  # it joined, and its leader has not come to it yet
                return await self._join(opened)
        if not self._config.initial_cluster:
            self._config = await self._find(opened)
        if self._config.initial_cluster_state == "existing":
            return await self._join(opened)
        return await self._found(opened)

    def cancel(self) -> None:
        """
        End the search for other members; :meth:`begin` ends with a CancelledError.
        """
        if self._search is not None:
            self._search.cancel()

    def finish(self) -> Deferred[None]:
        """
        Stop answering the other founders; fires when their connections have ended.
        """
        return succeed(None) if self._founders is None else self._founders.stop()

    async def _recovered(
        self, opened: Opened, identity: Identity, seconds: float
    ) -> tuple[Identity, Log]:
        found = opened.recovered
        at = f"snapshot at index {found.snapshot.index}, " if found.snapshot else ""
        self._log.info(
            "recovered from disk in {seconds:.1f} s: {snapshot}{entries} log entries, "
            "term {term}",
            seconds=seconds,
            snapshot=at,
            entries=len(found.entries),
            term=found.hard_state.term,
        )
        if await self._is_to_be_forced(opened):
            return identity, await force(
                opened,
                identity,
                self._config,
                time_ns=self._wall_time_ns(),
                feature_level_max=self._feature_level_max,
            )
        if found.backup_of is not None:
            raise ConfigError([backup_problem(self._config, found.backup_of)])
        return identity, Log(
            hard_state=found.hard_state,
            snapshot=found.snapshot,
            entries=found.entries,
        )

    async def _is_to_be_forced(self, opened: Opened) -> bool:
        """
        Tell if this start makes the member the only one; an option that was forgotten after one
        that did must not remove the members that were added since.
        """
        has_option = self._config.force_new_cluster
        if opened.recovered.backup_of is not None:
            return has_option
        was_forced = await opened.persistence.has_registered(FORCED)
        if was_forced and has_option:
            cluster = await read_membership(opened, self._feature_level_max)
            if len(cluster.members()) == 1:
                # No member is at risk, and an older copy of the data needs the bump.
                return True
            self._log.warn(
                "force-new-cluster is ignored because it was already applied at the "
                "last start, and repeating it would remove the members added since. "
                "Remove it from the environment or the configuration file. To force a "
                "new cluster again, delete {folder}/member/discovery and restart this "
                "member",
                folder=storage_settings(self._config).data_folder,
            )
        elif was_forced:
            await opened.persistence.register("")
        return has_option and not was_forced

    async def _join(self, opened: Opened) -> tuple[Identity, Log]:
        """Join a running cluster; the log comes from its leader."""
        begun = opened.recovered.identity
        self._log.info("fetching the member list from the existing cluster")
        self._peer_ports.reject()
        request = JoinRequest(
            config=self._config,
            connect=self._connect,
            lookup=partial(addresses_of, self._reactor),
            clock=self._reactor,
            begun=begun,
            feature_level_max=self._feature_level_max,
        )
        joined = await self._wait_for(request.ask())
        if begun is None:
            # A new folder id, since this folder may be a copy of another member's.
            await opened.persistence.new_folder()
            await opened.persistence.initialise(joined.identity)
        self._log.info(
            "joining cluster {cluster_id:x}, which has {count} members",
            cluster_id=joined.identity.cluster_id,
            count=len(joined.members),
        )
        return joined.identity, Log(
            hard_state=opened.recovered.hard_state,
            snapshot=None,
            entries=(),
            remotes=joined.members,
        )

    async def _find(self, opened: Opened) -> Config:
        self._check_options()
        self._peer_ports.reject()
        discovery = FounderDiscovery(config=self._config, reactor=self._reactor)
        begun = opened.recovered.identity is not None
        try:
            config = await self._wait_for(
                discovery.find(registrations=opened.persistence, again=begun)
            )
        except DiscoveryFailed as failed:
            # Others founded the cluster, their URLs are known, and a proxy is wanted.
            is_full = isinstance(failed, ClusterIsFull) and failed.founders
            if is_full and self._config.discovery_fallback == "proxy":
                raise
            raise ConfigError(lines_about(failed, self._config)) from None
        self._log.info(
            "discovered the initial members: {cluster}",
            cluster=",".join(
                f"{name}={url}" for name, urls in config.initial_cluster for url in urls
            ),
        )
        return config

    async def _found(self, opened: Opened) -> tuple[Identity, Log]:
        self._check_options()
        self._peer_ports.reject()
        own = OwnUrls(
            config=self._config,
            lookup=partial(addresses_of, self._reactor),
            clock=self._reactor,
        )
        await self._wait_for(own.check())
        members = founders(self._config, self._member_id_of)
        identity = identity_of(self._config, members)
        begun = opened.recovered.identity
        if begun is not None and begun != identity:
            raise ConfigError(
                "initial-cluster: the value has changed since this member's first "
                "start; restore the previous value, or delete the data directory to "
                "start over"
            )
        agreed = await self._ask_founders(identity, members, opened.persistence)
        if begun is None:
            await opened.persistence.initialise(identity)
        hard_state, entries = bootstrap_log(
            [attrs.evolve(each, feature_level=agreed.feature_level) for each in members]
        )
        await opened.persistence.save(hard_state, entries, None)
        self._log.info(
            "bootstrapping a new cluster; initial members: {names}",
            names=", ".join(name for name, _ in self._config.initial_cluster),
        )
        return identity, Log(hard_state=hard_state, snapshot=None, entries=entries)

    def _check_options(self) -> None:
        """:raises ConfigError: they do not found a cluster."""
        problems = [*founding_problems(self._config, {})]
        if problems:
            raise ConfigError(problems)

    async def _wait_for(self, search: Coroutine[Any, Any, T]) -> T:
        """Wait for other members, or the network; :meth:`cancel` ends that."""
        self._search = waiting = Deferred.fromCoroutine(search)
        return await waiting

    async def _ask_founders(
        self,
        identity: Identity,
        members: Sequence[MemberRecord],
        persistence: Storage,
    ) -> Founders:
        """
        Agree with all founders on their data folders and feature level; a member that lost
        its data must not begin again.
        """
        own = identity.member_id
        folder = await persistence.folder()
        # The folder's id is kept only if other founders may count on it: any other id may be that
        # of the machine from whose image this machine was made.
        is_known = folder.founders.folder_ids.get(own) == folder.folder_id
        if not is_known:
            folder = await persistence.new_folder()
        if len(members) == 1:
            if is_known:  # it was stopped before its first entries were on the disk
                return folder.founders
            alone = Founders({own: folder.folder_id}, self._feature_level_max)
            await persistence.keep_founders(alone)
            return alone
        self._log.info(
            "checking with the other initial members that this member has not been "
            "bootstrapped before"
        )
        told = folder.folder_id if is_known else UNKNOWN
        alone = Founders({own: told}, self._feature_level_max)
        port = self._founders = FoundingTransport(
            connect=self._connect,
            clock=self._reactor,
            identity=PeerIdentity(own, identity.cluster_id, told),
            urls={record.member_id: record.peer_urls for record in members},
            founders=alone,
            persistence=persistence,
        )
        port.start()
        self._peer_ports.accept(port.factory)

        async def keep(founders: Founders) -> None:
            await persistence.keep_founders(founders)
            port.tell(founders)

        founding = Founding(
            founders=alone,
            folder_id=folder.folder_id,
            others={
                record.member_id: f"{name} at {','.join(record.peer_urls)}"
                for (name, _), record in zip(
                    self._config.initial_cluster, members, strict=True
                )
                if record.member_id != own
            },
            ask=port.ask,
            keep=keep,
            waiting=self._waiting,
            clock=self._reactor,
        )
        return await self._wait_for(founding.agree())
