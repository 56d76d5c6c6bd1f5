"""Calls v3 API methods through the members' JSON gateway, with token authentication."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from functools import partial
from math import inf
from typing import Any, Final, TypeAlias

from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.cluster_access import build_settings, connect
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.documents import ErrorResponse, parse_object, text_field
from kvd.cli.kvctl.errors import (
    ClusterError,
    CommandError,
    InvalidResponse,
    etcdctl_error,
)
from kvd.cli.kvctl.transport import JSON, Request

# Exit statuses of etcdctl 3.
ERROR: Final = 1
BAD_CONNECTION: Final = 2
BAD_FEATURE: Final = 4
BAD_ARGUMENTS: Final = 128

Message: TypeAlias = dict[str, Any]
"""A v3 message as JSON, with the field names from etcd's ``rpc.proto``."""

_STRING_FIELDS: Final = frozenset(
    {"cancel_reason", "error", "key", "message", "token", "type", "value"}
)
_TOKEN_ERRORS: Final = (
    "invalid auth token",
    "user name is empty",
    "revision of auth store is old",
)


class Gateway:
    """
    A client for a cluster's v3 JSON gateway.

    :ivar auth: the user name and password, or None.
    """

    def __init__(self, cluster: Cluster, auth: tuple[str, str] | None) -> None:
        self.cluster = cluster
        self.auth = auth

    def call(
        self,
        method: str,
        message: Mapping[str, object],
        *,
        reads: bool = False,
        streamed: bool = False,
        error: str = "{}",
    ) -> Message:
        """
        Call a v3 method and return its response.

        :param method: the method's path after ``/v3/``.
        :param message: the request fields. Keys and values are bytes.
        :param reads: True if the call is idempotent, so it may be retried on another
            endpoint after a lost response.
        :param streamed: True for a streaming method. The result's ``responses`` field
            is then an iterator, which raises the same errors as ``Cluster.send``.
        :param error: format string for a rejection, with ``{}`` for the server's
            message.
        :raises CommandError: if the cluster rejects the call, or if no member responds.
            In the latter case, ``__cause__`` is set.
        """
        # A write is sent only once, so it may use the whole command timeout.
        send = partial(
            self._post, method, message, long_poll=not reads, streamed=streamed
        )
        try:
            if streamed or not self.cluster.transport.authorization:
                self.authenticate()
            try:
                return send()
            except ErrorResponse as rejection:
                # The call was not executed. Members forget their tokens on restart.
                if not self.auth or not str(rejection).endswith(_TOKEN_ERRORS):
                    raise
            self.authenticate()
            return send()
        except ErrorResponse as rejection:
            raise CommandError(f"Error: {error.format(rejection)}") from None
        except InvalidResponse as problem:
            hint = "check that enable-grpc-gateway is set on the member"
            raise CommandError(f"Error: {problem}", hint=hint) from None
        except ClusterError as problem:
            raise etcdctl_error(problem, ERROR) from problem

    def _post(
        self, method: str, message: Mapping[str, object], **options: bool
    ) -> Message:
        """
        POST one message to the gateway and parse the response.

        :raises ClusterError: on failure, or its subclass :class:`ErrorResponse` if the
            cluster rejected the call.
        """
        body = json.dumps(
            message, default=lambda data: b64encode(data).decode()
        ).encode("ascii")
        request = Request("POST", f"/v3/{method}", body, JSON, **options)
        # Only writes set long_poll, and writes must not be sent twice.
        once, deadline = request.long_poll, self.cluster.deadline()
        response = self.cluster.send(request, once=once, deadline=deadline)
        if request.streamed and response.status == 200:
            return {
                "responses": (_parse_response(line, 200) for line in response.lines)
            }
        return _parse_response(response.body, response.status)

    def authenticate(self) -> None:
        """
        Fetch a new auth token for later requests, if a user was specified.

        :raises CommandError: if the user name or password is wrong.
        """
        if self.auth is None:
            return
        message = dict(zip(("name", "password"), self.auth, strict=True))
        try:
            found = self._post("auth/authenticate", message, anonymous=True)
            self.cluster.transport.authorization = text_field(found, "token")
        except ErrorResponse as rejection:
            if not str(rejection).endswith("authentication is not enabled"):
                raise CommandError(f"Error: {rejection}", BAD_CONNECTION) from None
            self.auth = None


def _parse_response(body: bytes, status: int) -> Message:
    """
    Parse a gateway response, unwrapping the ``result`` of a streamed message.

    :raises ErrorResponse: if the response is an error.
    :raises InvalidResponse: if the response is malformed.
    """
    document = parse_object(body, _convert_int64_strings)
    error = document.get("error")
    if status != 200 or error is not None:
        raise ErrorResponse(
            text_field(error if isinstance(error, dict) else document, "message"),
            status,
        )
    response: Message = document.get("result", document)
    return response


def connect_gateway(context: Context, *formats: str) -> Gateway:
    """
    Connect to the v3 gateway of the given endpoints.

    Like etcdctl 3, this does not discover other members' endpoints.

    :param formats: the output formats that the command supports. The default is
        ``simple`` and ``json``.
    :raises CommandError: if the settings are invalid or the output format is
        unsupported.
    """
    if context.output not in (formats or ("simple", "json")):
        raise CommandError("Error: unsupported output format", BAD_FEATURE)
    request_settings = build_settings(context)
    # A write may use the whole command timeout, but one connection attempt may not.
    dial_seconds = min(
        request_settings.dial_seconds, request_settings.request_seconds or inf
    )
    transport_settings = request_settings._replace(auth=None, dial_seconds=dial_seconds)
    return Gateway(
        connect(context, sync=False, request_settings=transport_settings),
        request_settings.auth,
    )


def _convert_int64_strings(pairs: list[tuple[str, Any]]) -> Message:
    """Build a JSON object, converting 64-bit integers from strings to ints."""
    return {
        name: int(value)
        if isinstance(value, str) and name not in _STRING_FIELDS
        else value
        for name, value in pairs
    }


def prefix_range_end(prefix: bytes) -> bytes:
    """Return the ``range_end`` that selects all keys with the given prefix."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"


def as_bytes(text_field: str) -> bytes:
    """Encode a command-line argument to its original bytes, even if it is not UTF-8."""
    return text_field.encode("utf-8", "surrogateescape")
