"""kvctl's exceptions, with etcdctl's error messages and exit statuses."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvd.errors import KvdError
from kvd.net.client_core import Verdict

BAD_ARGUMENTS: Final = 1
BAD_CONNECTION: Final = 2
SERVER_ERROR: Final = 4
NOT_HEALTHY: Final = 5
V3_BAD_ARGUMENTS: Final = 128
DEFAULT_ENDPOINT_URLS: Final = frozenset(
    {"http://127.0.0.1:2379", "http://127.0.0.1:4001"}
)
# Lowercase fragments of error messages, and the hint to show for each.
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
"""  # noqa: E501 -- one line per hint


class CommandError(KvdError):
    """
    Aborts the command with an error message and an exit status.

    :ivar text: the message for standard error, without a trailing newline.
    :ivar status: the process's exit status.
    :ivar hint: advice for the user. Except for ``V2_DISABLED_HINT``, it is printed only
        on a terminal, so that scripts see the same output as from etcdctl.
    """

    def __init__(self, text: str, status: int = BAD_ARGUMENTS, hint: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.status = status
        self.hint = hint


class ClusterError(KvdError):
    """
    No endpoint returned a usable response.

    :ivar connection: True if no endpoint could be reached. Like etcdctl, kvctl aborts
        during endpoint sync only in this case.
    :ivar detail: one line per endpoint error. Only :class:`AllEndpointsFailed` sets it.
    """

    connection = False
    detail = ""


class EndpointFailed(ClusterError):
    """
    A request to one endpoint failed.

    :ivar endpoint: the endpoint's URL.
    :ivar verdict: says whether the endpoint may have executed the request anyway.
    :ivar responded: True if the endpoint responded with an error.
    """

    def __init__(
        self,
        endpoint: str,
        text: str,
        *,
        connection: bool = False,
        verdict: Verdict = Verdict.UNKNOWN,
        responded: bool = False,
    ) -> None:
        super().__init__(text)
        self.responded = responded
        self.verdict = verdict
        self.endpoint = endpoint
        self.connection = connection

    @property
    def message_with_endpoint(self) -> str:
        """
        The error message, with the endpoint's URL prepended.

        Messages copied from etcdctl, which start with ``client:``, are left unchanged.
        """
        text = str(self)
        return text if text.startswith("client: ") else f"{self.endpoint}: {text}"


class NoEndpoints(ClusterError):
    """The cluster has no endpoints to send a request to."""

    def __init__(self) -> None:
        super().__init__("client: no endpoints available")


class DeadlineExceeded(ClusterError):
    """The command's total timeout expired."""

    connection = True

    def __init__(self) -> None:
        super().__init__("context deadline exceeded")


class AllEndpointsFailed(ClusterError):
    """
    Every endpoint was tried and failed.

    :ivar failures: the errors, in the order of the attempts.
    """

    def __init__(self, failures: Sequence[EndpointFailed]) -> None:
        message = [
            f"error #{number}: {failure.message_with_endpoint}\n"
            for number, failure in enumerate(failures)
        ]
        text = "client: etcd cluster is unavailable or misconfigured"
        super().__init__("; ".join([text, *message]))
        self.connection = all(failure.connection for failure in failures)
        self.failures = tuple(failures)
        self.detail = "".join(message)


class InvalidResponse(ClusterError):
    """The response is not a valid etcd API response."""


NOT_JSON: Final = (
    "client: response is invalid json. "
    "The endpoint is probably not valid etcd cluster endpoint"
)
V2_DISABLED_HINT: Final = "if the v2 API is disabled on the server, use kvctl --api 3"
EMPTY_BODY: Final = "client: response body is empty"


class V2Disabled(InvalidResponse):
    """The endpoint does not serve the v2 API. The message is etcdctl's."""

    def __init__(self) -> None:
        super().__init__(NOT_JSON)


class KeysApiError(KvdError):
    """
    The v2 keys API returned an error.

    :ivar code: etcd's error code.
    """

    def __init__(self, code: int, message: str, cause: str, index: int) -> None:
        super().__init__(f"{code}: {message} ({cause}) [{index}]")
        self.code = code


def etcdctl_error(error: KvdError, status: int = SERVER_ERROR) -> CommandError:
    """
    Wrap an error in etcdctl's format: ``Error:``, the message, and endpoint errors.
    """
    message = (
        error.message_with_endpoint if isinstance(error, EndpointFailed) else error
    )
    text = f"Error:  {message}"
    if not isinstance(error, AllEndpointsFailed):
        hint = V2_DISABLED_HINT if isinstance(error, V2Disabled) else ""
        return CommandError(text, status, hint)
    return CommandError(
        f"{text}\n{error.detail}", status, format_failure_hints(error.failures)
    )


def format_failure_hints(failures: Sequence[EndpointFailed]) -> str:
    """Format the endpoints that were tried, their errors, and troubleshooting hints."""
    lines = ["kvctl tried these endpoints:"]
    # A dict serves as an ordered set, so that each hint appears once.
    hints: dict[str, None] = {}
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
