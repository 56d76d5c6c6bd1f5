"""The errors that end a command, with etcdctl's messages and exit statuses."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvd.errors import KvdError

BAD_ARGUMENTS: Final = 1
BAD_CONNECTION: Final = 2
SERVER_ERROR: Final = 4
NOT_HEALTHY: Final = 5
DEFAULT_ENDPOINT_URLS: Final = frozenset(
    {"http://127.0.0.1:2379", "http://127.0.0.1:4001"}
)
# Words of a failure, in small letters, and what they may mean.
_HINTS: Final = """
connection refused         nothing is listening there: check that a member is running and that this is its client port
not known                  the host name does not resolve: check its spelling
exceeded header timeout    no response: the member may be overloaded, paused or down; --timeout waits longer
context deadline exceeded  raise --total-timeout to allow more time
issuer certificate         pass the CA that issued the server's certificate with --ca-file
self-signed certificate    pass the CA that issued the server's certificate with --ca-file
certificate required       the server requires a client certificate: use --cert-file and --key-file
bad certificate            the server rejected the client certificate in --cert-file
alert internal error       the certificate in --cert-file may be revoked: see the member's log
certificate has expired    run kvctl check to see which certificate expired, and when
wrong version number       the server does not use TLS: use http:// instead of https://
not an http response       the server may use TLS: use https:// instead of http://
address mismatch           the server's certificate is for a different host name: connect with that name
hostname mismatch          the server's certificate is for a different host name: connect with that name
has no leader              the cluster has no leader or no quorum: run kvctl check for details
"""


class CommandError(KvdError):
    """
    Ends the command with a message and an exit status.

    :ivar text: text for standard error, a line end follows; may have several lines.
    :ivar status: the process's exit status.
    :ivar hint: advice on what may be done about it; only a terminal sees it, since etcdctl says
        nothing of the kind.
    """

    def __init__(self, text: str, status: int = BAD_ARGUMENTS, hint: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.status = status
        self.hint = hint


class ClusterError(KvdError):
    """
    No endpoint gave a usable answer.

    :ivar connection: whether none was even reached: etcdctl gives up while it syncs
        only for that.
    :ivar detail: answers of the endpoints, a line each; empty for the errors below.
    """

    connection = False
    detail = ""


class EndpointFailed(ClusterError):
    """
    A request to one endpoint failed.

    :ivar endpoint: its URL.
    :ivar sent: whether the endpoint may have carried it out all the same.
    """

    def __init__(
        self, endpoint: str, text: str, *, connection: bool = False, sent: bool = True
    ) -> None:
        super().__init__(text)
        self.sent = sent
        self.endpoint = endpoint
        self.connection = connection

    @property
    def with_endpoint(self) -> str:
        """The message with the endpoint's URL; etcdctl's own messages stay as they are."""
        text = str(self)
        return text if text.startswith("client: ") else f"{self.endpoint}: {text}"


class NoEndpoints(ClusterError):
    """There are no endpoints."""

    def __init__(self) -> None:
        super().__init__("client: no endpoints available")


class DeadlineExceeded(ClusterError):
    """The time limit of the command is over."""

    connection = True

    def __init__(self) -> None:
        super().__init__("context deadline exceeded")


class AllEndpointsFailed(ClusterError):
    """
    Every endpoint was tried and failed.

    :ivar failures: failures in the order of the tries.
    """

    def __init__(self, failures: Sequence[EndpointFailed]) -> None:
        message = [
            f"error #{number}: {failure.with_endpoint}\n"
            for number, failure in enumerate(failures)
        ]
        text = "client: etcd cluster is unavailable or misconfigured"
        super().__init__("; ".join([text, *message]))
        self.connection = all(failure.connection for failure in failures)
        self.failures = tuple(failures)
        self.detail = "".join(message)


class InvalidResponse(ClusterError):
    """The answer is not one of a v2 server."""


NOT_JSON: Final = (
    "client: response is invalid json. "
    "The endpoint is probably not valid etcd cluster endpoint"
)
EMPTY_BODY: Final = "client: response body is empty"


class KeysApiError(KvdError):
    """
    The server refused a request about a key.

    :ivar code: etcd's error code.
    """

    def __init__(self, code: int, message: str, cause: str, index: int) -> None:
        super().__init__(f"{code}: {message} ({cause}) [{index}]")
        self.code = code


def etcdctl_error(error: KvdError, status: int = SERVER_ERROR) -> CommandError:
    """
    Make the error that prints ``Error:``, the text, and each endpoint's failure, as
    etcdctl does.
    """
    message = error.with_endpoint if isinstance(error, EndpointFailed) else error
    text = f"Error:  {message}"
    if not isinstance(error, AllEndpointsFailed):
        return CommandError(text, status)
    return CommandError(
        f"{text}\n{error.detail}", status, format_failure_hints(error.failures)
    )


def format_failure_hints(failures: Sequence[EndpointFailed]) -> str:
    """The endpoints that were tried, each one's failure, and what that may mean."""
    lines = ["kvctl tried these endpoints:"]
    hints: dict[str, None] = {}  # each once
    for failure in failures:
        words = str(failure).removeprefix("client: ")
        lines.append(f"  {failure.endpoint}: {words}")
        for row in _HINTS.strip().splitlines():
            fragment, _, hint = row.partition("  ")
            if fragment in words.lower():
                hints[f"  {hint.strip()}"] = None
    lines += hints
    if failures and {failure.endpoint for failure in failures} <= DEFAULT_ENDPOINT_URLS:
        lines.append(
            "  these are the default endpoints; set others with --endpoints or "
            "KVCTL_ENDPOINTS"
        )
    return "\n".join(lines)
