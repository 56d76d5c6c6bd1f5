"""Calls methods of the v3 API through the members' JSON gateway, with the user's token."""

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
"""Fields by their names in etcd's ``rpc.proto``; each type of message has others."""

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
    The v3 API of a cluster.

    :ivar auth: a user's name and password; None without.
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
        Call a method, and return its response.

        :param method: its path below ``/v3/``.
        :param message: fields of the request; keys and values are bytes.
        :param reads: True if it may be carried out twice, so that another endpoint is asked
            when an answer is lost.
        :param streamed: True for a method whose responses go on and on: they are the
            iterator ``responses`` of what is returned, which raises as ``Cluster.send`` does.
        :param error: text of a refusal, with braces where the cluster's reason belongs.
        :raises Failed: no member answered, which is then its cause, or the cluster refused it.
        """
        # A write is sent once, and may take all the time that there is.
        send = partial(
            self._post, method, message, patient=not reads, streamed=streamed
        )
        try:
            if streamed or not self.cluster.transport.authorization:
                self.authenticate()
            try:
                return send()
            except ErrorResponse as rejection:
                # It was not carried out: a member forgets tokens when it starts.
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
        """:raises ClusterError: :class:`ErrorResponse`, if it was the cluster's decision."""
        body = json.dumps(
            message, default=lambda data: b64encode(data).decode()
        ).encode("ascii")
        request = Request("POST", f"/v3/{method}", body, JSON, **options)
        # Only a write is waited for with patience, and it is sent once.
        once, deadline = request.long_poll, self.cluster.deadline()
        response = self.cluster.send(request, once=once, deadline=deadline)
        if request.streamed and response.status == 200:
            return {
                "responses": (_parse_response(line, 200) for line in response.lines)
            }
        return _parse_response(response.body, response.status)

    def authenticate(self) -> None:
        """
        Get a new token for the requests that follow, if the command has a user.

        :raises Failed: the user does not exist, or has another password.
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
    Parse a response, also one of a stream, which is within another object.

    :raises Refused: or :class:`InvalidResponse`.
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
    Connect to the v3 API of the endpoints that a command is given; etcdctl 3 does not ask them
    for others, either.

    :param formats: names of the output formats that the command has; without any, all.
    :raises Failed: for settings that cannot be used, and an unknown output format.
    """
    if context.output not in (formats or ("simple", "json")):
        raise CommandError("Error: unsupported output format", BAD_FEATURE)
    request_settings = build_settings(context)
    # A write may take all the time of the command, but connecting to one endpoint may not.
    dial_seconds = min(
        request_settings.dial_seconds, request_settings.request_seconds or inf
    )
    transport_settings = request_settings._replace(auth=None, dial_seconds=dial_seconds)
    return Gateway(
        connect(context, sync=False, request_settings=transport_settings),
        request_settings.auth,
    )


def _convert_int64_strings(pairs: list[tuple[str, Any]]) -> Message:
    """An object of JSON, in which numbers of 64 bits are texts, with numbers for these."""
    return {
        name: int(value)
        if isinstance(value, str) and name not in _STRING_FIELDS
        else value
        for name, value in pairs
    }


def prefix_range_end(prefix: bytes) -> bytes:
    """The first key behind those with a prefix; a zero byte if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"


def as_bytes(text_field: str) -> bytes:
    """The bytes of a text that was typed, also of one that is no UTF-8."""
    return text_field.encode("utf-8", "surrogateescape")
