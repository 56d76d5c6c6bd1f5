"""
Decides whether an endpoint leads to a client's own cluster.

A member's advertised URL may lead elsewhere, such as to the ``kvd`` of another Compose
project. The cluster ID does not suffice to notice that, because it is derived from the
configuration. Members therefore also report their *first mark*: the index and the
random number of the oldest election that they know. One history never has two marks at
an index, so comparing them cannot reject a client's own cluster.

The Python clients and kvctl send the same probes, and share the verdict. This module is
sans-IO and imports little, because kvctl must start quickly.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple, Protocol

from kvd.net.retry_rules import Verdict, classify_response

IDENTIFY_QUERY: Final = "identify=true"
"""Makes ``/version`` add the cluster ID and the first mark, which needs no login."""

FIRST_MARK_HEADER: Final = "kvd-first-mark"
"""
The first mark as ``INDEX:NUMBER``.

``/v2/members`` also adds it if the request has this header, which saves kvctl a probe.
"""

_V2_CLUSTER_ID: Final = re.compile("[0-9a-f]{1,16}")
_V3_CLUSTER_ID: Final = re.compile(rb'\{"header":\{"cluster_id":"([0-9]{1,20})"')


class Probe(NamedTuple):
    """A request without credentials. Its body is JSON, unless it is empty."""

    method: str
    target: str
    body: bytes = b""


PROBES: Final = (
    Probe("GET", f"/version?{IDENTIFY_QUERY}"),
    Probe("GET", "/v2/members"),
    Probe("POST", "/v3/cluster/member/list", b"{}"),
)
"""kvd names its cluster in response to the first. etcd does so only in its two APIs."""


class Response(Protocol):
    """An HTTP response of either client, with its headers by lowercase name."""

    @property
    def status(self) -> int: ...

    @property
    def headers(self) -> Mapping[str, str]: ...

    @property
    def body(self) -> bytes: ...


class ClusterIdentity(NamedTuple):
    """
    What a response says about its cluster.

    :ivar first_mark: "" if the response has none, like those of etcd.
    """

    cluster_id: int
    first_mark: str = ""

    def differs_from(self, other: ClusterIdentity) -> bool:
        """Return whether two responses have certainly come from different clusters."""
        index, _, number = self.first_mark.partition(":")
        other_index, _, other_number = other.first_mark.partition(":")
        is_twin = index == other_index and number != other_number
        return is_twin or self.cluster_id != other.cluster_id


class UnconfirmedEndpointError(Exception):
    """An endpoint leads to another cluster, or cannot say at the moment."""


def read_identity(response: Response) -> ClusterIdentity | None:
    """Return the identity of the cluster that has responded, if the response has it."""
    headers = response.headers
    if found := _V2_CLUSTER_ID.fullmatch(headers.get("x-etcd-cluster-id", "")):
        return ClusterIdentity(int(found[0], 16), headers.get(FIRST_MARK_HEADER, ""))
    in_body = _V3_CLUSTER_ID.match(response.body)
    return ClusterIdentity(int(in_body[1])) if in_body else None


def confirms_cluster(expected: ClusterIdentity, response: Response) -> bool:
    """
    Judge the response to one of the ``PROBES``.

    If it names no cluster, the caller sends the next probe. An endpoint that names none
    in any response may be used, since an etcd may reveal its ID only after a login.

    :returns: True if the endpoint leads to the expected cluster.
    :raises UnconfirmedEndpointError: the endpoint must not get the request.
    """
    if (found := read_identity(response)) is not None:
        if found.differs_from(expected):
            raise UnconfirmedEndpointError("another cluster listens at this URL")
        return True
    retry_after = response.headers.get("retry-after", "")
    if (
        classify_response(response.status, response.body, retry_after)
        is not Verdict.FINAL
    ):
        raise UnconfirmedEndpointError(
            f"status {response.status} in response to a request for the cluster ID"
        )
    return False
