"""``kvctl member`` and ``cluster-health``: lists, changes and checks the members."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from kvd.base.gocompat import strings
from kvd.cli.kvctl import documents
from kvd.cli.kvctl.command import Context, Run
from kvd.cli.kvctl.endpoint import target_of
from kvd.cli.kvctl.errors import (
    NOT_HEALTHY,
    AllFailed,
    BadAnswer,
    ClusterError,
    Failed,
    failed,
)
from kvd.cli.kvctl.member_list import MEMBERS, member_of, members_of
from kvd.cli.kvctl.node import written
from kvd.cli.kvctl.wire import JSON, Request
from kvd.frontend.checks.member import Member

if TYPE_CHECKING:
    from kvd.cli.kvctl.cluster import Cluster

_LEADER: Final = f"{MEMBERS}/leader"
_ABOUT_REMOVAL: Final = (
    "For more details, read the documentation at https://github.com/etcd-io/etcd/blob/"
    "master/Documentation/runtime-configuration.md#remove-a-member\n"
)
_IF_REFUSED: Final = (
    "this error is also returned when a membership change is rejected because too "
    "few members would be running for a quorum (strict-reconfig-check)"
)
INTERVAL_SECONDS: Final = 10
_HEALTH: Final = "/health"


def members(cluster: Cluster, deadline: float | None = None) -> list[Member]:
    """
    All members, sorted by id.

    :raises ClusterError: no member answered, or not with that list.
    """
    return members_of(cluster.ask(Request("GET", MEMBERS), deadline=deadline))


def environment(name: str, added: Member, listed: Sequence[Member]) -> list[str]:
    """
    The environment variables with which a new member is started.

    :param name: its own name, which the cluster does not know yet.
    """
    founders = ",".join(
        f"{name if each.member_id == added.member_id else each.name}={url}"
        for each in listed
        for url in each.peer_urls
    )
    return [
        f"ETCD_NAME={_quoted(name)}",
        f"ETCD_INITIAL_CLUSTER={_quoted(founders)}",
        'ETCD_INITIAL_CLUSTER_STATE="existing"',
    ]


def _line(member: Member, *, leads: bool) -> str:
    """The member's line in ``member list``."""
    peer_urls = ",".join(member.peer_urls)
    if not member.started:
        return f"{member.member_id}[unstarted]: peerURLs={peer_urls}"
    return (
        f"{member.member_id}: name={member.name} peerURLs={peer_urls} "
        f"clientURLs={','.join(member.client_urls)} isLeader={str(leads).lower()}"
    )


def _list(context: Context) -> None:
    context.arguments(0, "No arguments accepted")
    cluster = context.cluster
    deadline = cluster.deadline()
    listed = members(cluster, deadline)
    with _explained("Failed to get leader:  "):
        answer = cluster.ask(Request("GET", _LEADER), deadline=deadline)
        documents.check_status(answer, 200)
        leader = member_of(documents.read(answer.body))
    for each in listed:
        context.say(_line(each, leads=each.member_id == leader.member_id))


def _add(context: Context) -> None:
    name, url = context.arguments(2, "Provide a name and a single member peerURL")
    cluster = context.cluster
    deadline = cluster.deadline()
    adding = Request("POST", MEMBERS, _urls(url), JSON)
    with _explained(changes=True):
        answer = cluster.ask(adding, deadline=deadline)
        documents.check_status(answer, 201, 409)
        documents.check_accepted(answer, (201,))
        added = member_of(documents.read(answer.body))
        context.say(f"Added member named {name} with ID {added.member_id} to cluster")
        listed = members(cluster, deadline)
    context.say("", *environment(name, added, listed))


def _remove(context: Context) -> None:
    (given,) = context.arguments(1, "Provide a single member ID")
    cluster = context.cluster
    deadline = cluster.deadline()
    with _explained("Error while verifying ID against known members: "):
        listed = members(cluster, deadline)
    for each in listed:
        if each.name == given:
            context.warn(
                f"Found a member named {given}; if this is correct, please use its "
                f"ID, eg:\n\t{context.path[0].name} member remove {each.member_id}\n{_ABOUT_REMOVAL}"
            )
    if given not in {each.member_id for each in listed}:
        raise Failed(f"Couldn't find a member in the cluster with an ID of {given}.")
    problem = f"Received an error trying to remove member {given}: "
    with _explained(problem, changes=True):
        answer = cluster.ask(Request("DELETE", _place(given)), deadline=deadline)
        documents.check_status(answer, 204, 410)
    context.say(f"Removed member {given} from cluster")


def _update(context: Context) -> None:
    given, urls = context.arguments(
        2,
        "Provide an ID and a list of comma separated peerURL "
        "(0xabcd http://example.com,http://example1.com)",
    )
    cluster = context.cluster
    moving = Request("PUT", _place(given), _urls(*urls.split(",")), JSON)
    with _explained(changes=True):
        answer = cluster.ask(moving)
        documents.check_status(answer, 204, 404, 409)
        documents.check_accepted(answer, (204,))
    context.say(f"Updated member with ID {given} in cluster")


def _urls(*given: str) -> bytes:
    """
    Encode the body of a request with peer URLs.

    :raises Failed: one of them cannot be one; the servers never say why.
    """
    from kvd.base.gocompat.urls import BadUrlError, peer_urls  # noqa: PLC0415 -- takes its time

    try:
        return written({"peerURLs": peer_urls(given)}).encode()
    except BadUrlError as error:
        raise Failed(str(error)) from None


@contextmanager
def _explained(before: str = "", *, changes: bool = False) -> Iterator[None]:
    """
    End the command with the cluster's error, and words before it.

    :param changes: True for a change, whose refusal looks like the lack of a leader: both have
        the status 500.
    """
    try:
        yield
    except ClusterError as error:
        is_unclear = changes and isinstance(error, AllFailed) and not error.connection
        hint = _IF_REFUSED if is_unclear else ""
        raise documents.refused(error, before, hint) from None


def _place(member_id: str) -> str:
    return target_of(f"{MEMBERS}/{member_id}")


def _quoted(text: str) -> str:
    return strings.quote(text.encode("utf-8", "surrogateescape"))


def check_health(
    context: Context, pause: Callable[[float], object] = time.sleep
) -> int:
    """
    Check the members' health, once or forever.

    :param pause: lets these seconds go by.
    """
    forever = context.on("forever")
    try:
        cluster, listed = _listed(context)
        while True:
            healthy = sum([_is_healthy(context, cluster, each) for each in listed])
            context.say(verdict(healthy, of=len(listed)))
            if not forever:
                return 0 if healthy == len(listed) else NOT_HEALTHY
            context.say(f"\nnext check after {INTERVAL_SECONDS} second...\n")
            context.streams.out.flush()
            pause(INTERVAL_SECONDS)
    except KeyboardInterrupt:
        if forever:  # Ctrl-C is the normal end of an endless check
            return 0
        raise


def verdict(healthy: int, *, of: int) -> str:
    """The health of the cluster, by the number of its healthy members."""
    if healthy == of:
        return "cluster is healthy"
    return "cluster is degraded" if healthy else "cluster is unavailable"


def says_healthy(body: bytes) -> bool:
    """
    Parse an answer of ``/health``; its status says the same.

    :raises BadAnswer: it says neither.
    """
    said = documents.read(body).get("health")
    if said is not None and not isinstance(said, str | bool):
        raise BadAnswer(
            f"response field health is neither true nor false: {said!r:.100}"
        )
    return said in {"true", True}


def _listed(context: Context) -> tuple[Cluster, Sequence[Member]]:
    """
    Connect to the cluster and list its members.

    :raises Failed: there is no list of members to be had.
    """
    cluster = context.connect(sync=False)
    try:
        return cluster, members(cluster)
    except ClusterError as error:
        context.say("cluster may be unhealthy: failed to list members")
        raise failed(error) from None


def _is_healthy(context: Context, cluster: Cluster, member: Member) -> bool:
    """Ask a member's URLs in turn for its health; the first answer counts."""
    who = f"member {member.member_id}"
    if not member.client_urls:
        context.say(f"{who} is unreachable: no available published client urls")
        return False
    for url in member.client_urls:
        try:
            healthy = _ask_health(cluster, url)
        except ClusterError as error:
            context.say(f"failed to check the health of {who} on {url}: {error}")
            continue
        word = "healthy" if healthy else "unhealthy"
        context.say(f"{who} is {word}: got {word} result from {url}")
        return healthy
    tried = " ".join(member.client_urls)
    context.say(f"{who} is unreachable: [{tried}] are all unreachable")
    return False


def _ask_health(cluster: Cluster, url: str) -> bool:
    """
    Ask one URL for its health.

    :raises ClusterError: no answer, or one that says neither.
    """
    try:
        answer = cluster.ask_endpoint(url, _HEALTH)
    except ClusterError as error:
        raise BadAnswer(f'Get "{url}{_HEALTH}": {error}') from None
    return says_healthy(answer.body)


RUN: Final[dict[str, Run]] = {
    "member list": _list,
    "member add": _add,
    "member remove": _remove,
    "member update": _update,
    "cluster-health": check_health,
}
