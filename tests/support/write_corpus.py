"""Reads ``write_corpus.toml``: HTTP writes, and whether a member must reject them."""

import json
import re
import tomllib
from pathlib import Path
from typing import NamedTuple

OPTION = "ignore-unknown-fields"
CORPUS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
SETUP = (
    "PUT /v2/keys/k value=old",
    "PUT /v2/keys/d dir=true",
    'POST /v3/kv/put {"key":"aw==","value":"b2xk"}',
    'POST /v3/lease/grant {"ID":7,"TTL":600}',
    'POST /v3/auth/role/add {"name":"r"}',
    'POST /v3/auth/user/add {"name":"u","options":{"no_password":true}}',
)
"""The requests that create what the rows expect."""
_LINE = re.compile(r"(\S+) (\S+) ?(?:<([a-z]+/.*?)>)?(.*)", re.DOTALL)


class Row(NamedTuple):
    """A request, and the field that its error must name or, after ``!``, conceal."""

    name: str
    line: str
    field: str = ""

    def check_rejection(self, status: int, body: bytes) -> None:
        """Assert that a response is the rule's error for this row."""
        assert status == 400, (self.line, body)
        error = json.loads(body)
        error = error["error"] if isinstance(error.get("error"), dict) else error
        text = error.get("cause") or error["message"]
        assert OPTION in text, self.line
        if self.field.startswith("!"):
            assert self.field[1:] not in text, self.line
        elif self.field:
            assert f'"{self.field}"' in text, self.line


def _rows(*groups: str) -> list[Row]:
    return [
        Row(
            f"{group}, {name} {number}", *([row] if isinstance(row, str) else row[::-1])
        )
        for group in groups
        for name, rows in CORPUS[group].items()
        for number, row in enumerate(rows, 1)
    ]


ACCEPTED = _rows("clients", "harmless", "limits")
REJECTED = _rows("mistakes", "price")


def http_request(line: str, *, is_chunked: bool = False) -> bytes:
    """Return a line of the corpus as an HTTP/1.1 request."""
    method, target, kind, body = _LINE.fullmatch(line).groups()
    body = body.replace("<LONG>", "A" * 300_000)
    framing = f"Content-Length: {len(body)}"
    if is_chunked:
        framing = "Transfer-Encoding: chunked"
        body = f"{len(body):x}\r\n{body}\r\n" * bool(body) + "0\r\n\r\n"
    return (
        f"{method} {target} HTTP/1.1\r\nHost: localhost\r\n{framing}\r\n"
        f"Content-Type: {kind or 'application/x-www-form-urlencoded'}\r\n\r\n{body}"
    ).encode()
