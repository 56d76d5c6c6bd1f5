"""Finds the members of a cluster, and reads state and metrics of all at the same time."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from http import HTTPStatus
from typing import Any, Final, TypeVar

import attrs

from kvd.cli.kvctl import documents
from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.errors import BadAnswer, ClusterError
from kvd.cli.kvctl.jobs import Jobs
from kvd.cli.kvctl.member_list import MEMBERS, V3_MEMBERS, members_of
from kvd.cli.kvctl.tree import printable
from kvd.cli.kvctl.wire import Answer
from kvd.frontend.checks.member import Member
from kvd.frontend.checks.member_figures import Observation, metrics_of, unreachable

HEALTH_STATUSES: Final = frozenset({200, 503})
_STORE_IS_FULL: Final = "ALARM NOSPACE"
Out = TypeVar("Out")


@attrs.frozen
class FoundCluster:
    """
    The members of a cluster, and the endpoint at which each answers.

    :ivar endpoints: endpoint of each member that answers, by its id.
    :ivar troubles: reasons why other URLs did not answer, by URL.
    """

    members: Sequence[Member]
    endpoints: dict[str, str]
    troubles: dict[str, str]


class NoMemberList(Exception):
    """
    No endpoint answered with a list of members.

    :ivar troubles: answer of each endpoint, by URL.
    """

    def __init__(self, troubles: dict[str, str]) -> None:
        lines = [f"  {url}: {printable(why)}" for url, why in troubles.items()]
        told = "could not get the member list from any endpoint:"
        super().__init__("\n".join([told, *lines]))
        self.troubles = troubles


@attrs.frozen
class MemberSurvey:
    """
    Finds the members of a cluster and observes all of them at once.

    :param cluster: its endpoints are asked first; they stay good for members whose own URLs do
        not lead to them from here.
    """

    _cluster: Cluster
    _jobs: Jobs
    _clock: Callable[[], float] = attrs.field(default=time.monotonic, kw_only=True)

    def find(self) -> FoundCluster:
        """
        Find the members, as one of them lists them.

        :raises NoMemberList:
        """
        troubles: dict[str, str] = {}
        given = sorted(self._cluster.endpoints)
        lists = self._answers(self._listed, given, troubles)
        if not lists:
            raise NoMemberList(troubles)
        members = next(iter(lists.values()))
        urls = dict.fromkeys(url for each in members for url in each.client_urls)
        urls |= dict.fromkeys(given)
        endpoints: dict[str, str] = {}
        for url, member_id in self._answers(self._identified, urls, troubles).items():
            endpoints.setdefault(member_id, url)
        return FoundCluster(members, endpoints, troubles)

    def with_learners(self, found: FoundCluster) -> FoundCluster:
        """
        Add to a cluster's members whether they are learners, if one of them tells.

        A member that stays a learner does not, nor does an etcd without its gateway.
        """

        def listed(url: str) -> dict[str, bool | None]:
            members = members_of(self._cluster.ask_endpoint(url, V3_MEMBERS, b"{}"))
            return {each.member_id: each.learner for each in members}

        answers = self._answers(listed, found.endpoints.values(), {})
        learners = next(filter(None, answers.values()), None)
        if learners is None:
            return found
        members = [
            each._replace(learner=learners.get(each.member_id))
            for each in found.members
        ]
        return attrs.evolve(found, members=members)

    def observe(self, found: FoundCluster) -> list[Observation]:
        """Observe each member, in the order of the list."""

        def look(member: Member) -> Observation:
            endpoint = found.endpoints.get(member.member_id)
            if endpoint is not None:
                return self._observed(member, endpoint)
            troubles = filter(None, map(found.troubles.get, member.client_urls))
            return unreachable(member, troubles, at_seconds=self._clock())

        return self._jobs.map(look, found.members)

    def _answers(
        self, ask: Callable[[str], Out], urls: Iterable[str], troubles: dict[str, str]
    ) -> dict[str, Out]:
        """Ask all URLs at once; those that fail get their trouble instead of an answer."""
        asked = {url: self._jobs.begin(ask, url) for url in urls}
        answers = {}
        for url, answer in asked.items():
            try:
                answers[url] = answer()
            except ClusterError as error:
                troubles[url] = str(error)
        return answers

    # -- one endpoint; each raises ClusterError --------------------------------------------

    def _listed(self, url: str) -> list[Member]:
        answer = self._cluster.ask_endpoint(url, MEMBERS)
        if answer.status == HTTPStatus.NOT_FOUND:  # without the v2 API
            answer = self._cluster.ask_endpoint(url, V3_MEMBERS, b"{}")
        members = members_of(answer)
        if not members:
            raise BadAnswer("the endpoint returned an empty member list")
        return members

    def _identified(self, url: str) -> str:
        """The id of the member that answers."""
        raft = self._document(url, "/debug/vars").get("raft.status")
        member_id = raft.get("id") if isinstance(raft, dict) else None
        if not isinstance(member_id, str) or not member_id:
            raise BadAnswer(f"{url} did not report its member ID")
        return member_id

    def _observed(self, member: Member, url: str) -> Observation:
        """
        Observe a member; what it does not answer is left out, and becomes the trouble.
        """
        seen: dict[str, Any] = {"endpoint": url}
        troubles: list[str] = []
        for part in (self._health, self._raft, self._metrics, self._version):
            try:
                seen.update(part(url))
            except ClusterError as error:
                troubles.append(str(error))
        if len(troubles) == 4:  # all four requests have failed
            seen = {}
        trouble = troubles[0] if troubles else ""
        at = self._clock()
        return Observation(member=member, at_seconds=at, trouble=trouble, **seen)

    def _health(self, url: str) -> dict[str, Any]:
        healthy, reason = self._health_at(url, "/health")
        if reason != _STORE_IS_FULL:
            return {"healthy": healthy}
        healthy, _ = self._health_at(url, "/health?exclude=NOSPACE")
        return {"healthy": healthy, "store_is_full": True}

    def _health_at(self, url: str, target: str) -> tuple[bool, str]:
        """The answer to a question for health, with its reason if it has one."""
        answer = self._answer(url, target, HEALTH_STATUSES)
        try:
            said = json.loads(answer.body)
            return str(said.get("health")).lower() == "true", str(said.get("reason"))
        except (ValueError, AttributeError):
            return False, ""

    def _raft(self, url: str) -> dict[str, Any]:
        status = self._document(url, "/debug/vars").get("raft.status")
        if not isinstance(status, dict):
            return {}
        lead = str(status.get("lead", "0"))
        commit = _number(status.get("commit"))
        progress = status.get("progress")
        lags = {}
        if isinstance(progress, dict) and commit is not None:
            for member_id, each in progress.items():
                match = _number(each.get("match")) if isinstance(each, dict) else None
                if match is not None:
                    lags[str(member_id)] = max(0, commit - match)
        return {
            "state": str(status.get("raftState", "")).removeprefix("State").lower(),
            "leader": "" if lead == "0" else lead,
            "term": _number(status.get("term")),
            "commit": commit,
            "applied": _number(status.get("applied")),
            "lags": lags,
        }

    def _metrics(self, url: str) -> dict[str, Any]:
        text = self._answer(url, "/metrics").body.decode("utf-8", "replace")
        metrics = metrics_of(text)
        own = [dict(labels) for name, labels in metrics if name == "kvd_version"]
        return {"metrics": metrics, "own_version": own[0]["version"] if own else ""}

    def _version(self, url: str) -> dict[str, Any]:
        version = str(self._document(url, "/version").get("etcdserver", ""))
        headers = self._cluster.ask_endpoint(url, MEMBERS).headers
        cluster_id = headers.get("x-etcd-cluster-id", "")
        return {"version": version, "cluster_id": cluster_id}

    def _document(self, url: str, target: str) -> dict[str, Any]:  # JSON
        return documents.read(self._answer(url, target).body)

    def _answer(
        self, url: str, target: str, expected: Collection[int] = (200,)
    ) -> Answer:
        answer = self._cluster.ask_endpoint(url, target)
        if answer.status not in expected:
            raise BadAnswer(f"{url}{target} returned HTTP status {answer.status}")
        return answer


def _number(value: object) -> int | None:
    try:
        return int(str(value))
    except ValueError:
        return None
