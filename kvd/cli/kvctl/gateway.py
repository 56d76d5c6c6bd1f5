"""Calls methods of the v3 API through the members' JSON gateway, with the user's token."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from functools import partial
from math import inf
from typing import Any, Final, TypeAlias

from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.cluster_access import connect, settings
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.documents import Refused, read, text
from kvd.cli.kvctl.errors import BadAnswer, ClusterError, Failed, failed
from kvd.cli.kvctl.wire import JSON, Request

# Exit statuses of etcdctl 3.
ERROR: Final = 1
BAD_CONNECTION: Final = 2
BAD_FEATURE: Final = 4
BAD_ARGUMENTS: Final = 128

Message: TypeAlias = dict[str, Any]
"""Fields by their names in etcd's ``rpc.proto``; each type of message has others."""

_TEXTS: Final = frozenset(
    {"cancel_reason", "error", "key", "message", "token", "type", "value"}
)
_TOKEN_REFUSALS: Final = (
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
            iterator ``responses`` of what is returned, which raises as ``Cluster.ask`` does.
        :param error: text of a refusal, with braces where the cluster's reason belongs.
        :raises Failed: no member answered, which is then its cause, or the cluster refused it.
        """
        # A write is sent once, and may take all the time that there is.
        ask = partial(self._ask, method, message, patient=not reads, streamed=streamed)
        try:
            if streamed or not self.cluster.wire.authorization:
                self.authenticate()
            try:
                return ask()
            except Refused as refusal:
                # It was not carried out: a member forgets tokens when it starts.
                if not self.auth or not str(refusal).endswith(_TOKEN_REFUSALS):
                    raise
            self.authenticate()
            return ask()
        except Refused as refusal:
            raise Failed(f"Error: {error.format(refusal)}") from None
        except BadAnswer as problem:
            hint = "check that enable-grpc-gateway is set on the member"
            raise Failed(f"Error: {problem}", hint=hint) from None
        except ClusterError as problem:
            raise failed(problem, ERROR) from problem

    def _ask(self, method: str, message: Mapping[str, object], **how: bool) -> Message:
        """:raises ClusterError: :class:`Refused`, if it was the cluster's decision."""
        body = json.dumps(
            message, default=lambda data: b64encode(data).decode()
        ).encode("ascii")
        request = Request("POST", f"/v3/{method}", body, JSON, **how)
        # Only a write is waited for with patience, and it is sent once.
        once, deadline = request.patient, self.cluster.deadline()
        answer = self.cluster.ask(request, once=once, deadline=deadline)
        if request.streamed and answer.status == 200:
            return {"responses": (_response(each, 200) for each in answer.lines)}
        return _response(answer.body, answer.status)

    def authenticate(self) -> None:
        """
        Get a new token for the requests that follow, if the command has a user.

        :raises Failed: the user does not exist, or has another password.
        """
        if self.auth is None:
            return
        message = dict(zip(("name", "password"), self.auth, strict=True))
        try:
            found = self._ask("auth/authenticate", message, anonymous=True)
            self.cluster.wire.authorization = text(found, "token")
        except Refused as refusal:
            if not str(refusal).endswith("authentication is not enabled"):
                raise Failed(f"Error: {refusal}", BAD_CONNECTION) from None
            self.auth = None


def _response(body: bytes, status: int) -> Message:
    """
    Parse a response, also one of a stream, which is within another object.

    :raises Refused: or :class:`BadAnswer`.
    """
    document = read(body, _numbered)
    error = document.get("error")
    if status != 200 or error is not None:
        raise Refused(
            text(error if isinstance(error, dict) else document, "message"), status
        )
    response: Message = document.get("result", document)
    return response


def gateway_of(context: Context, *formats: str) -> Gateway:
    """
    Connect to the v3 API of the endpoints that a command is given; etcdctl 3 does not ask them
    for others, either.

    :param formats: names of the output formats that the command has; without any, all.
    :raises Failed: for settings that cannot be used, and an unknown output format.
    """
    if context.output not in (formats or ("simple", "json")):
        raise Failed("Error: unsupported output format", BAD_FEATURE)
    asked = settings(context)
    # A write may take all the time of the command, but connecting to one endpoint may not.
    dial_seconds = min(asked.dial_seconds, asked.request_seconds or inf)
    of_wire = asked._replace(auth=None, dial_seconds=dial_seconds)
    return Gateway(connect(context, sync=False, asked=of_wire), asked.auth)


def _numbered(pairs: list[tuple[str, Any]]) -> Message:
    """An object of JSON, in which numbers of 64 bits are texts, with numbers for these."""
    return {
        name: int(value) if isinstance(value, str) and name not in _TEXTS else value
        for name, value in pairs
    }


def end_of(prefix: bytes) -> bytes:
    """The first key behind those with a prefix; a zero byte if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"


def as_bytes(text: str) -> bytes:
    """The bytes of a text that was typed, also of one that is no UTF-8."""
    return text.encode("utf-8", "surrogateescape")
