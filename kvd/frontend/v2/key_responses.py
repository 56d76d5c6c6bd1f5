"""Builds ``/v2/keys`` responses and errors. Large ones are rendered incrementally."""

from typing import Final

from twisted.internet.defer import Deferred

from kvd.errors import ErrorCode, RequestError, Unavailable
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.v2.key_json import (
    error_json,
    error_json_chunks,
    event_json,
    event_json_chunks,
)
from kvd.net.admission.scheduler import SHORT_BYTES, Scheduler
from kvd.net.http.exchange import AnyResponse, Response
from kvd.net.http.long_responses import (
    Pinned,
    incremental_response,
    whole_or_incremental_response,
)
from kvd.store.v2.events import Event

FROZEN_BYTES: Final = 1 << 20
"""
Bytes counted against a client's memory budget if it stalls in a long listing.

A directory listing reads from a copy-on-write snapshot of the v2 tree, which keeps
overwritten nodes in memory. This is an estimate of their size.
"""

UNAUTHORIZED = 110

# Maps each etcd error code to its HTTP status and message.
ERRORS = {
    100: (404, "Key not found"),
    101: (412, "Compare failed"),
    102: (403, "Not a file"),
    104: (400, "Not a directory"),
    105: (412, "Key already exists"),
    107: (400, "Root is read only"),
    108: (403, "Directory not empty"),
    UNAUTHORIZED: (401, "The request requires user authentication"),
    201: (400, "PrevValue is Required in POST form"),
    202: (400, "The given TTL in POST form is not a number"),
    203: (400, "The given index in POST form is not a number"),
    209: (400, "Invalid field"),
    210: (400, "Invalid POST form"),
    211: (400, "Value provided on refresh"),
    212: (400, "A TTL must be provided on refresh"),
    ErrorCode.RAFT_INTERNAL_ERROR: (500, "Raft Internal Error"),
    301: (500, "During Leader Election"),
    400: (400, "watcher is cleared due to etcd recovery"),
    401: (400, "The event in requested index is outdated and cleared"),
}


class KeyResponses:
    """Builds the HTTP responses of the v2 keys API."""

    def __init__(self, member: MemberContext, scheduler: Scheduler) -> None:
        self._admission = member.admission
        self._scheduler = scheduler
        self._cluster_id = f"{member.node.cluster_id:x}"
        # Takes a copy-on-write snapshot of the v2 tree. A large response needs one,
        # because it is rendered over several reactor iterations while writes continue.
        self._freeze = member.v2.freeze
        self._wall_time_ns = member.wall_time_ns

    def build_event_response(
        self, status: int, headers: bytes, event: Event, *, bodiless: bool = False
    ) -> Response | Deferred[AnyResponse]:
        """
        Build the HTTP response for the result of a v2 read or write.

        :param bodiless: whether this is the response to a HEAD request.
        """
        now_ns = self._wall_time_ns()
        if event.node.nodes is not None:
            return whole_or_incremental_response(
                self._admission,
                status,
                headers,
                event_json_chunks(event, now_ns=now_ns),
                pinned=pinned_tree(event.etcd_index),
                bodiless=bodiless,
                on_incremental=self._freeze,
            )
        value = event.node.data
        if event.prev is None and value is not None and len(value) <= SHORT_BYTES:
            return Response(status, headers, event_json(event, now_ns=now_ns))
        size = estimate_event_size(event)
        if self._scheduler.has_time_left(size):
            return Response(status, headers, event_json(event, now_ns=now_ns))
        return incremental_response(
            self._admission,
            status,
            headers,
            event_json_chunks(event, now_ns=now_ns),
            pinned=pinned_values(event),
            bodiless=bodiless,
        )

    def build_error_response(
        self, error: RequestError
    ) -> Response | Deferred[AnyResponse]:
        """
        Build an error response, which may be large if its cause quotes the client's
        input.
        """
        code, cause, index = error.code, error.data, error.index
        size = error.cause_size
        if error.incident or self._scheduler.has_time_left(size):
            return error_response(error, self._cluster_id)
        status, message = ERRORS[code]
        headers = error_headers(index, self._cluster_id)
        chunks = error_json_chunks(code, message, cause, index)
        return incremental_response(
            self._admission, status, headers, chunks, pinned=(object(), size)
        )


def pinned_tree(index: int) -> Pinned:
    """Describe the memory that a snapshot of the v2 tree at an etcd index retains."""
    return ("v2 tree", index), FROZEN_BYTES


def pinned_values(event: Event) -> Pinned:
    """Describe the memory that an event retains."""
    return (event.action, event.node.modified_index), estimate_event_size(event)


def estimate_event_size(event: Event) -> int:
    """Estimate the size of an event in JSON, without the children of a directory."""
    node, prev = event.node, event.prev
    size = len(node.key) + len(node.data or b"")
    return size if prev is None else size + len(prev.data or b"")


def error_response(error: RequestError, cluster_id: str) -> Response:
    """
    Make the response for an error of the keys API.

    :param cluster_id: id of the cluster in hexadecimal, as headers show it.
    """
    status, message = ERRORS[error.code]
    return Response(
        status,
        error_headers(error.index, cluster_id),
        error_json(error.code, message, error.cause, error.index),
        incident=error.incident,
    )


def error_headers(index: int, cluster_id: str) -> bytes:
    """Return the HTTP headers for an error response of the keys API."""
    return (
        b"Content-Type: application/json\r\n"
        b"X-Etcd-Cluster-Id: %b\r\nX-Etcd-Index: %d\r\n"
        % (cluster_id.encode("ascii"), index)
    )


def unavailable_response(
    error: Unavailable, cluster_id: str, advice: str = ""
) -> Response:
    """
    Build the response for a request with an unknown outcome.

    The status is always 5xx, because the request may still take effect.

    :param advice: text to append to the cause.
    """
    cause = f"etcdserver: {error.reason.value}{advice}"
    return error_response(
        RequestError(ErrorCode.RAFT_INTERNAL_ERROR, cause, incident=error.incident),
        cluster_id,
    )
