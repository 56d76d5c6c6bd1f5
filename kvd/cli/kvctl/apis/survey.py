"""Discovers a cluster's members and fetches their status and metrics concurrently."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

import attrs
from prometheus_client.parser import text_string_to_metric_families

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.apis.members import MembershipClient
from kvd.cli.kvctl.connection import documents
from kvd.cli.kvctl.connection.documents import MEMBERS_PATH
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.connection.transport import EndpointResponse
from kvd.cli.kvctl.errors import AllEndpointsFailed, ClusterError, InvalidResponse
from kvd.cli.kvctl.jobs import JobPool
from kvd.health.client_urls import is_shared, urls_to_check
from kvd.health.findings import Finding, Level
from kvd.health.member import Member
from kvd.health.observations import (
    NOTHING,
    Metrics,
    Observation,
    quorum_size,
    unreachable_observation,
)

HEALTH_STATUSES: Final = frozenset({200, 503})
_STORE_IS_FULL: Final = "ALARM NOSPACE"
_NO_URL: Final = (
    "it has no usable client URL of its own, and is at none of the given endpoints"
)
_BALANCER_ATTEMPTS_MAX: Final = 7
"""Enough for a round-robin balancer to reach each member of a large cluster."""
Out = TypeVar("Out")


@attrs.frozen
class DiscoveredCluster:
    """
    A cluster's members, and a working endpoint for each reachable member.

    :ivar members: the members, each with only the client URLs at which it is checked.
    :ivar endpoints: the endpoint of each reachable member, keyed by member ID.
    :ivar errors: the error for each URL that failed.
    :ivar given_endpoints: like ``endpoints``, but only URLs that the user has named.
    :ivar shared_urls: the queried URLs that several members advertise.
    :ivar foreign_urls: the URLs at which a member of another cluster responded.
    :ivar listed: the members with all their advertised URLs.
    """

    members: Sequence[Member]
    endpoints: dict[str, str]
    errors: dict[str, str]
    given_endpoints: dict[str, str] = attrs.Factory(dict)
    shared_urls: frozenset[str] = frozenset()
    foreign_urls: frozenset[str] = frozenset()
    listed: Sequence[Member] = ()

    def unaddressed_members(self) -> list[Member]:
        """Return the started members that have neither an endpoint nor an own URL."""
        return [
            member
            for member in self.members
            if member.has_started
            and member.member_id not in self.endpoints
            and self.shared_urls.issuperset(member.client_urls)
        ]

    def check_given_endpoints(self) -> list[Finding]:
        """Report the user's endpoints that lead to another cluster."""
        urls = sorted(self.foreign_urls.intersection(self.given_endpoints.values()))
        if not urls:
            return []
        names = ", ".join(member.display_name for member in self.members)
        message = (
            f"the endpoints belong to different clusters: that of {names} has no "
            f"member at {', '.join(urls)}"
        )
        advice = "compare kvctl --no-sync member list for each endpoint"
        return [Finding(Level.PROBLEM, "cluster", message, advice)]


class OtherResponder(InvalidResponse):
    """A URL led to another member than the one that was to be queried."""


class MemberListUnavailable(ClusterError):
    """
    No endpoint returned a member list.

    :ivar errors: each endpoint's error, keyed by URL.
    """

    def __init__(self, errors: dict[str, str]) -> None:
        lines = [
            f"  {url}: {printable(line)}"
            for url, why in errors.items()
            for line in why.split("\n")
        ]
        heading = "could not get the member list from any endpoint:"
        super().__init__("\n".join([heading, *lines]))
        self.errors = errors


@attrs.frozen
class MemberStatusCollector:
    """
    Discovers the members of a cluster and queries all of them concurrently.

    :param cluster: supplies the initial endpoints. They are also the fallback for
        members whose advertised URLs are unreachable from this host.
    """

    _cluster: Cluster
    _jobs: JobPool
    _clock: Callable[[], float] = attrs.field(default=time.monotonic, kw_only=True)
    _memberships: dict[str, MembershipClient] = attrs.field(factory=dict, init=False)

    def discover_members(self) -> DiscoveredCluster:
        """
        Fetch the member list, and find a working endpoint for each member.

        :raises MemberListUnavailable: if no endpoint returns the list.
        """
        errors: dict[str, str] = {}
        given = sorted(self._cluster.endpoints)
        lists = self._query_all(self._fetch_members, given, errors)
        if not lists:
            raise MemberListUnavailable(errors)
        # Prefer a member list from the v3 API, which says which members are learners.
        # An endpoint that is itself a learner returns only the v2 list.
        listed = min(lists.values(), key=lambda members: members[0].learner is None)
        members = [
            member._replace(client_urls=urls_to_check(member, listed, given))
            for member in listed
        ]
        urls = dict.fromkeys(url for member in members for url in member.client_urls)
        urls |= dict.fromkeys(given)
        shared = frozenset(url for url in urls if is_shared(url, listed))
        member_ids = self._query_all(self._fetch_member_id, urls, errors)
        known = {member.member_id for member in members}
        foreign = frozenset(url for url in member_ids if member_ids[url] not in known)
        endpoints: dict[str, str] = {}
        # A shared URL is the last resort, because another member may respond next time.
        for url in sorted(member_ids, key=lambda url: url in shared):
            if url not in foreign:
                endpoints.setdefault(member_ids[url], url)
        named = {member_ids[url]: url for url in given if url in member_ids}
        return DiscoveredCluster(
            members, endpoints, errors, named, shared, foreign, listed
        )

    def fetch_statuses(self, found: DiscoveredCluster) -> list[Observation]:
        """
        Fetch each member's status and metrics, in member list order.

        A member that cannot be addressed is skipped if the cluster has a quorum.
        Otherwise it counts as unreachable, so that the outage is reported.
        """
        unaddressed = found.unaddressed_members()
        advertised = {url for member in found.listed for url in member.client_urls}
        failures = [
            found.errors[url]
            for url in sorted({*self._cluster.endpoints} - advertised)
            if url in found.errors and url not in found.given_endpoints.values()
        ]

        def fetch_status(member: Member) -> Observation:
            endpoint = found.endpoints.get(member.member_id)
            if endpoint is not None:
                return self._fetch_member_status(member, endpoint)
            if member in unaddressed:
                return Observation(
                    member=member,
                    at_seconds=self._clock(),
                    problem="; ".join([_NO_URL, *failures]),
                    # With a failed endpoint for each, the user has listed them all.
                    is_skipped=len(failures) < len(unaddressed),
                )
            errors = (
                found.errors.get(url, f"{url} leads to another member")
                for url in member.client_urls
            )
            return unreachable_observation(member, errors, at_seconds=self._clock())

        observations = self._jobs.map(fetch_status, found.members)
        if _has_hidden_quorum(observations):
            return [
                attrs.evolve(seen, is_skipped=True)
                if seen.is_missing and seen.member.has_started
                else seen
                for seen in observations
            ]
        has_skipped = any(seen.is_skipped for seen in observations)
        if has_skipped and not self._has_quorum(found, observations):
            return [attrs.evolve(seen, is_skipped=False) for seen in observations]
        return observations

    def _has_quorum(
        self, found: DiscoveredCluster, observations: Sequence[Observation]
    ) -> bool:
        """Return whether any member passes its health check, which takes a quorum."""

        def is_healthy(url: str) -> bool:
            # With each new connection, a balancer can choose another member.
            for _ in found.members:
                self._cluster.transport.close_idle_connections(url)
                with suppress(ClusterError):
                    if self._fetch_health(url)["healthy"]:
                        return True
            return False

        if any(seen.healthy for seen in observations):
            return True
        urls = found.shared_urls.union(self._cluster.endpoints) - found.foreign_urls
        return any(self._jobs.map(is_healthy, urls))

    def _query_all(
        self, query: Callable[[str], Out], urls: Iterable[str], errors: dict[str, str]
    ) -> dict[str, Out]:
        """
        Query all URLs concurrently. Return the results, and add failures to ``errors``.
        """
        pending = {url: self._jobs.submit(query, url) for url in urls}
        results = {}
        for url, wait in pending.items():
            try:
                results[url] = wait()
            except ClusterError as error:
                errors[url] = str(error)
        return results

    # -- Queries to a single endpoint, which may raise ClusterError --------------------

    def _fetch_members(self, url: str) -> list[Member]:
        # Keep one membership client per URL, so that kvctl logs in there only once.
        if url not in self._memberships:
            self._memberships[url] = MembershipClient(self._cluster.restricted_to(url))
        try:
            members = self._memberships[url].members()
        except AllEndpointsFailed as error:
            raise error.failures[0] from None
        if not members:
            raise InvalidResponse("the endpoint returned an empty member list")
        return members

    def _fetch_member_id(self, url: str) -> str:
        """Return the ID of the member that serves a URL."""
        raft = self._get_json(url, "/debug/vars").get("raft.status")
        member_id = raft.get("id") if isinstance(raft, dict) else None
        if not isinstance(member_id, str) or not member_id:
            raise InvalidResponse(f"{url} did not report its member ID")
        return member_id

    def _fetch_member_status(self, member: Member, url: str) -> Observation:
        """
        Fetch one member's status, omitting failed queries and recording the first
        error.
        """
        seen: dict[str, Any] = {"endpoint": url}
        errors: list[str] = []
        for part in (
            self._fetch_health,
            partial(self._fetch_raft_status, member),
            partial(self._fetch_metrics, member),
            self._fetch_version,
        ):
            try:
                seen.update(_repeat_for_responder(part, url))
            except ClusterError as error:
                errors.append(str(error))
        # If all four status queries failed, report the member as unreachable.
        if len(errors) == 4:
            seen = {}
        problem = errors[0] if errors else ""
        at = self._clock()
        return Observation(member=member, at_seconds=at, problem=problem, **seen)

    def _fetch_health(self, url: str) -> dict[str, Any]:
        healthy, reason = self._query_health(url, "/health")
        if reason != _STORE_IS_FULL:
            return {"healthy": healthy}
        healthy, _ = self._query_health(url, "/health?exclude=NOSPACE")
        return {"healthy": healthy, "store_is_full": True}

    def _query_health(self, url: str, target: str) -> tuple[bool, str]:
        """
        Query a health endpoint, and return whether it is healthy and the reported
        reason.
        """
        response = self._get(url, target, HEALTH_STATUSES)
        try:
            document = json.loads(response.body)
            is_healthy = str(document.get("health")).lower() == "true"
            return is_healthy, str(document.get("reason"))
        except (ValueError, AttributeError):
            return False, ""

    def _fetch_raft_status(self, member: Member, url: str) -> dict[str, Any]:
        status = self._get_json(url, "/debug/vars").get("raft.status")
        if not isinstance(status, dict):
            return {}
        require_responder(member, str(status.get("id", "")))
        lead = str(status.get("lead", "0"))
        commit = _parse_int(status.get("commit"))
        progress = status.get("progress")
        lags = {}
        if isinstance(progress, dict) and commit is not None:
            for member_id, follower in progress.items():
                match = isinstance(follower, dict) and follower.get("match")
                if (match := _parse_int(match)) is not None:
                    lags[str(member_id)] = max(0, commit - match)
        return {
            "state": str(status.get("raftState", "")).removeprefix("State").lower(),
            "leader": "" if lead == "0" else lead,
            "term": _parse_int(status.get("term")),
            "commit": commit,
            "applied": _parse_int(status.get("applied")),
            "lags": lags,
        }

    def _fetch_metrics(self, member: Member, url: str) -> dict[str, Any]:
        text = self._get(url, "/metrics").body.decode("utf-8", "replace")
        metrics = parse_metrics(text)
        require_responder(member, server_id(metrics))
        own = [dict(labels) for name, labels in metrics if name == "kvd_version"]
        return {"metrics": metrics, "own_version": own[0]["version"] if own else ""}

    def _fetch_version(self, url: str) -> dict[str, Any]:
        version = str(self._get_json(url, "/version").get("etcdserver", ""))
        return {"version": version, "cluster_id": self._fetch_cluster_id(url)}

    def _fetch_cluster_id(self, url: str) -> str:
        """
        Return the hexadecimal cluster ID, or "" if reading it requires authentication.
        """
        response = self._cluster.query_endpoint(url, "/v3/maintenance/status", b"{}")
        if response.status == 200:
            header = documents.typed_field(
                documents.parse_object(response.body), "header", dict
            )
            return f"{_parse_int(header.get('cluster_id')) or 0:x}"
        headers = self._cluster.query_endpoint(url, MEMBERS_PATH).headers
        return headers.get("x-etcd-cluster-id", "")

    def _get_json(self, url: str, target: str) -> dict[str, Any]:
        return documents.parse_object(self._get(url, target).body)

    def _get(
        self, url: str, target: str, expected: Collection[int] = (200,)
    ) -> EndpointResponse:
        response = self._cluster.query_endpoint(url, target)
        if response.status not in expected:
            raise InvalidResponse(
                f"{url}{target} returned HTTP status {response.status}"
            )
        return response


def _has_hidden_quorum(observations: Sequence[Observation]) -> bool:
    """
    Return whether a member is healthy, although too few voters seem to be running.

    The others are then unreachable only from this machine, as behind a firewall.
    """
    voters = [seen for seen in observations if not seen.is_learner]
    running = sum(not seen.is_missing for seen in voters)
    has_healthy = any(seen.healthy for seen in observations)
    return has_healthy and running < quorum_size(voters)


def _repeat_for_responder(query: Callable[[str], Out], url: str) -> Out:
    """Repeat a query while a balancer forwards it to other members."""
    for _ in range(_BALANCER_ATTEMPTS_MAX - 1):
        with suppress(OtherResponder):
            return query(url)
    return query(url)


def parse_metrics(text: str) -> Metrics:
    """
    Parse Prometheus text into a dict keyed by (metric name, sorted labels).

    Invalid text results in an empty dict.
    """
    try:
        return {
            (sample.name, tuple(sorted(sample.labels.items()))): sample.value
            for family in text_string_to_metric_families(text)
            for sample in family.samples
        }
    except ValueError:
        return {}


def server_id(metrics: Metrics) -> str:
    """Return the ID of the member that these metrics describe, or "" if unknown."""
    for name, labels in metrics:
        if name == "etcd_server_id":
            return dict(labels).get("server_id", "")
    return ""


def require_responder(member: Member, responder_id: str) -> None:
    """
    Check that a response came from the expected member, if it names its sender.

    :raises OtherResponder: if it came from another member.
    """
    if responder_id not in {"", member.member_id}:
        raise OtherResponder(f"member {printable(responder_id)} responded instead")


def _parse_int(value: object) -> int | None:
    try:
        return int(str(value))
    except ValueError:
        return None


def member_state(observed: Observation) -> str:
    """Return a member's Raft role, or why it is not known."""
    if not observed.is_reachable:
        if observed.is_skipped:
            return "unknown"
        return "unreachable" if observed.member.has_started else "unstarted"
    if observed.metric("etcd_server_is_learner"):
        return "learner"
    return observed.state or NOTHING
