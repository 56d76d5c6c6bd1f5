"""
The rows of a conformance table. Each row is a description and a list of steps.

In a step, ``$`` stands for the row's key prefix (``/v2/keys/...``), ``@5`` for the etcd
index at the start of the row plus five, and ``@@5`` for that index as an in-order key
name::

    PUT $/a value=1            send a request with a form body; compare responses
    GET /version               other targets are sent unchanged
    w> GET $/a?wait=true       open the watch ``w``; compare the headers
    w<                         compare the next event of ``w``
    w< end                     expect the body to end
    w< nothing                 expect no event for a moment
    w gone                     disconnect the client
    until gone $/a             poll until the response is 404
    pause 0.2                  sleep
    1000 x PUT $/a value=1     repeat; compare only the last responses
    as ann:secret GET $/a      send credentials; ``as =text`` sends the text as the
                               Authorization header, with dots for spaces
"""

import re
from base64 import b64encode
from collections.abc import Sequence
from math import inf

import attrs

_INDEX = re.compile(r"@(@?)(-?\d+)")
_LIFE = re.compile(r"\bttl=([1-9]\d*)")


@attrs.frozen
class RawStep:
    """
    A step that sends raw bytes on a new connection.

    :ivar response_count: the number of responses to wait for. Fewer may arrive.
    :ivar heads: True for HEAD requests, whose responses have no body.
    :ivar then: more bytes to send after the first response.
    :ivar finish: True to half-close the connection after sending.
    :ivar any_400: True if two responses with status 400 count as equal.
    """

    data: bytes
    response_count: int = 1
    heads: bool = False
    then: bytes = b""
    finish: bool = False
    any_400: bool = False


@attrs.frozen
class JsonStep:
    """
    A step that sends a request with a JSON body, which may be invalid.

    :ivar kind: the Content-Type, or None to omit the header.
    """

    method: str
    target: str
    body: bytes
    kind: str | None = "application/json"

    @property
    def request(self) -> bytes:
        """The encoded request."""
        kind = f"Content-Type: {self.kind}\r\n" if self.kind is not None else ""
        return (
            f"{self.method} {self.target} HTTP/1.1\r\nHost: server\r\n{kind}"
            f"Content-Length: {len(self.body)}\r\n\r\n"
        ).encode() + self.body


Step = str | RawStep | JsonStep


@attrs.frozen
class Row:
    """
    One conformance case: a description, and the steps that exercise it.

    :ivar deviation: why kvd deliberately differs from etcd here, or an empty string.
    :ivar listens: True to compare the remaining events of open watches at the end.
    """

    name: str
    steps: tuple[Step, ...]
    deviation: str = ""
    listens: bool = False

    @property
    def shortest_ttl(self) -> float:
        """
        The smallest TTL in the row's steps, in seconds, or infinity if there is none.
        """
        return min(
            (int(found) for found in _LIFE.findall(str(self.steps))), default=inf
        )

    @property
    def counts_comparable(self) -> bool:
        """True unless the row polls, which makes the request counters unpredictable."""
        return not any(
            isinstance(step, str) and step.startswith("until") for step in self.steps
        )


def row(name: str, *steps: Step, deviation: str = "") -> Row:
    return Row(name, steps, deviation)


def malformed_row(name: str, *steps: Step) -> Row:
    """Return a row of malformed HTTP, whose 400 responses may differ in wording."""
    return row(
        name,
        *(
            attrs.evolve(step, any_400=True) if isinstance(step, RawStep) else step
            for step in steps
        ),
    )


def request_bytes(
    method: str, target: str, form: str | None = None, user: str = ""
) -> bytes:
    """
    Encode a request with a form body.

    :param user: ``name:password``, or ``=`` followed by a literal Authorization header
        with dots for spaces.
    """
    head = f"{method} {target} HTTP/1.1\r\nHost: server\r\n"
    if user:
        value = user[1:].replace(".", " ")
        if not user.startswith("="):
            value = f"Basic {b64encode(user.encode()).decode()}"
        head += f"Authorization: {value}\r\n"
    if form is None:
        return f"{head}\r\n".encode()
    body = form.encode()
    return (
        f"{head}Content-Type: application/x-www-form-urlencoded\r\n"
        f"Content-Length: {len(body)}\r\n\r\n"
    ).encode() + body


def fill_placeholders(step: Step, prefix: str, base: int) -> Step:
    """Fill the row's prefix and indexes into a step."""

    def index(found: re.Match[str]) -> str:
        return str(base + int(found[2])).zfill(20 if found[1] else 1)

    def fill(text: str) -> str:
        return _INDEX.sub(index, text).replace("$", prefix)

    if isinstance(step, str):
        return fill(step)
    if isinstance(step, JsonStep):
        return step
    data, then = (
        fill(part.decode("latin-1")).encode("latin-1")
        for part in (step.data, step.then)
    )
    return attrs.evolve(step, data=data, then=then)


def is_waiting_step(step: Step) -> bool:
    """Return True if a step waits for time to pass or for a server event."""
    return isinstance(step, str) and (
        step.startswith("until ") or step.partition(" ")[0].endswith("<")
    )


def names(rows: Sequence[Row]) -> list[str]:
    """Return the rows' descriptions, as IDs for a parametrized test."""
    return [row.name for row in rows]
