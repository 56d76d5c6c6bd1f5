"""
Judges a cluster's members by the responses that a client has collected.

Behind a tunnel, a balancer or mapped ports, a client cannot address every member, but
the members know which of their peers are running. ``docs/design/health.rst`` has the
table of cases.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import product

import attrs

from kvd.health.client_urls import is_among, is_shared, own_urls, urls_to_check
from kvd.health.findings import Finding, problem
from kvd.health.member import Member
from kvd.health.observations import Observation, unreachable_observation
from kvd.net.client_core import is_loopback_url
from kvd.raft.quorum import majority


@attrs.frozen
class Survey:
    """
    The state of a cluster, as seen from outside.

    :ivar observations: one per member, in the order of the member list.
    :ivar failures: for each member ID, the error at each URL that failed to show its
        health.
    :ivar given_endpoints: for each member ID, the user's endpoint that leads there.
    :ivar problems: the evidence that there is more than one cluster.
    :ivar is_direct: whether a majority of the members respond at their own URLs.
    :ivar is_available: whether any member passes ``/health``.
    """

    observations: Sequence[Observation]
    failures: Mapping[str, Mapping[str, str]] = attrs.Factory(dict)
    given_endpoints: Mapping[str, str] = attrs.Factory(dict)
    problems: Sequence[Finding] = ()
    is_direct: bool = True
    is_available: bool = True


def judge(
    lists: Mapping[str, Sequence[Member]],
    responses: Mapping[str, Observation],
    given: Collection[str],
) -> Survey:
    """
    Decide the state of each member.

    :param lists: the member list of each endpoint that returned one.
    :param responses: the result at each given URL, and at the :func:`urls_to_check` of
        each member. Its ``member`` has only the ID that the responder reported, if any.
    :param given: the user's endpoints.
    """

    def rank(url: str) -> tuple[bool, int, bool]:
        # An unhealthy member's list may be stale, a member that has lost its data lists
        # only itself, and a list from the v2 API does not mark learners.
        return (
            not responses[url].healthy,
            -len(lists[url]),
            lists[url][0].learner is None,
        )

    source = min(lists, key=rank)
    members = lists[source]
    identified = {url: _identify(seen, members) for url, seen in responses.items()}
    evidence = _Evidence(members, identified, given)
    # The endpoint that listed the members is one of them, even if it reports no ID.
    healthy = [
        seen for seen in (responses[source], *evidence.responders()) if seen.healthy
    ]
    return Survey(
        observations=[
            attrs.evolve(evidence.observe(member), has_quorum=bool(healthy))
            for member in members
        ],
        failures={member.member_id: evidence.failures(member) for member in members},
        given_endpoints={identified[url].member.member_id: url for url in given},
        problems=[*evidence.check_split_brain(), *evidence.check_given_endpoints()],
        is_direct=evidence.is_direct(),
        is_available=any(not seen.store_is_full for seen in healthy),
    )


def _identify(seen: Observation, members: Sequence[Member]) -> Observation:
    """Attribute a response to a member by its ID, or without one by its URL."""
    for member in members:
        if seen.member.member_id or not seen.endpoint:
            is_match = seen.member.member_id == member.member_id
        else:
            is_own_url = is_among(seen.endpoint, own_urls(member, members))
            is_match = is_own_url or len(members) == 1
        if is_match:
            return attrs.evolve(seen, member=member)
    return seen


@attrs.frozen
class _Evidence:
    """The member list, the response at each URL, and the user's endpoints."""

    _members: Sequence[Member]
    _responses: Mapping[str, Observation]
    _given: Collection[str]

    def observe(self, member: Member) -> Observation:
        """Judge a member by its own response, or else by its peers' connections."""
        seen = self._response_of(member)
        if seen and not self._fails_at_given_url(seen):
            return seen
        reasons = [*self.failures(member).values()]
        if member.has_started and not self._is_addressable(member):
            healthy = [seen for seen in self.responders() if seen.healthy]
            for peer in healthy or self.responders():
                links = peer.metric_by_label("etcd_network_active_peers", "Remote")
                if links.get(member.member_id):
                    return _reported_observation(member, peer)
                name = peer.member.display_name
                reasons.append(
                    f"{name} is not connected to it"
                    if peer.metrics
                    else f"the /metrics of {name} are unavailable"
                )
        return unreachable_observation(member, reasons, at_seconds=0.0)

    def _fails_at_given_url(self, seen: Observation) -> bool:
        """Return whether the user listed a member's own URL, but only others work."""
        own = self._own_urls(seen.member)
        return not is_among(seen.endpoint, own) and any(
            is_among(url, own) and not self._responses[url].is_reachable
            for url in self._given
        )

    def responders(self) -> list[Observation]:
        """Return one response for each member that has responded."""
        return [*filter(None, map(self._response_of, self._members))]

    def _response_of(self, member: Member) -> Observation | None:
        def rank(seen: Observation) -> tuple[bool, bool, bool]:
            url = seen.endpoint
            # Stores with default settings have the same ID, so a sole member's mapped
            # port must come before the loopback URL that it advertises.
            is_ambiguous = len(self._members) == 1 and is_loopback_url(url)
            return (
                is_ambiguous and not is_among(url, self._given),
                is_shared(url, self._members),
                url not in member.client_urls,
            )

        found = [seen for seen in self._responses.values() if seen.member == member]
        return min(found, key=rank, default=None)

    def _own_urls(self, member: Member) -> list[str]:
        urls = urls_to_check(member, self._members, self._given)
        return [url for url in urls if not is_shared(url, self._members)]

    def is_direct(self) -> bool:
        """Return whether a majority of the members respond at their own URLs."""
        reached = sum(
            seen.endpoint in self._own_urls(seen.member) for seen in self.responders()
        )
        return reached >= majority(len(self._members))

    def _is_addressable(self, member: Member) -> bool:
        """Return whether a member should have responded, whatever its peers report."""
        return bool(self._failed_forwarders()) or any(
            is_among(url, self._given) or self.is_direct()
            for url in self._own_urls(member)
        )

    def _failed_forwarders(self) -> list[str]:
        """Return the failed mapped ports or mounts, if each silent member has one."""
        advertised = [url for member in self._members for url in self._own_urls(member)]
        failed = [
            url
            for url in self._given
            if not self._responses[url].is_reachable and not is_among(url, advertised)
        ]
        silent = len(self._members) - len(self.responders())
        return failed if len(failed) >= silent else []

    def failures(self, member: Member) -> dict[str, str]:
        """Return the errors at a member's URLs, up to the first one that works."""
        failures: dict[str, str] = {}
        urls = self._own_urls(member)
        if not urls and not self._response_of(member):
            urls = self._failed_forwarders()
        for url in urls:
            seen = self._responses[url]
            if seen.member == member:
                break
            other = seen.member.member_id
            failures[url] = (
                f"member {other} responded instead" if other else seen.problem
            )
        return failures

    def check_split_brain(self) -> Iterator[Finding]:
        """Report two healthy leaders, of which one does not list the other."""
        # A member that started without its data may have a new ID at its old URL.
        replacements = [
            self._responses[url]
            for member in self._members
            if not self.observe(member).is_reachable
            for url in self._own_urls(member)
            if self._is_addressable(member) or not is_loopback_url(url)
        ]
        healthy = [seen for seen in self.responders() + replacements if seen.healthy]
        for one, other in product(healthy, repeat=2):
            # Only a leader reports lags. After an election, the old one and the new one
            # list each other.
            if one.lags and other.leader and other.leader not in one.lags:
                yield problem(
                    "leader",
                    f"split brain: {one.endpoint} and {other.endpoint} serve separate "
                    "clusters, each with its own leader",
                    "compare kvctl member list at both, stop the member that started "
                    "without its data, and keep its data directory "
                    "(docs/operations/disaster-recovery.rst, Split brain)",
                )
                return

    def check_given_endpoints(self) -> Iterator[Finding]:
        """Report the user's endpoints that lead to another cluster."""
        known = {"", *(member.member_id for member in self._members)}
        urls = [
            url
            for url in self._given
            if self._responses[url].member.member_id not in known
        ]
        if urls:
            names = ", ".join(member.display_name for member in self._members)
            yield problem(
                "cluster",
                f"the endpoints belong to different clusters: that of {names} has no "
                f"member at {', '.join(urls)}",
                "compare kvctl member list for each endpoint",
            )


def _reported_observation(member: Member, peer: Observation) -> Observation:
    """Describe a member that shares the quorum and the alarms of a connected peer."""
    name = peer.member.display_name
    return Observation(
        member=member,
        is_indirect=True,
        healthy=peer.healthy,
        store_is_full=peer.store_is_full and not peer.is_disk_full,
        problem=f"not checked directly, but {name} is connected to it",
    )
