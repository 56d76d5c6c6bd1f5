"""Normalizes times, IDs and lengths in HTTP responses, so that they can be compared."""

import json
import re
from typing import NamedTuple, cast

from tests.conformance.wire import WireResponse

TTL_SLACK_SECONDS = 4.0

EXPIRATION = re.compile(
    rb'"expiration":"(-?\d{4,}-\d\d-\d\dT\d\d:\d\d:\d\d)((?:\.\d{0,8}[1-9])?)Z"'
)
_TTL = re.compile(rb'"ttl":(-?[1-9]\d*)')
_START_TIME = re.compile(rb'"startTime":"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d[.\d]*[^"]*"')
_UPTIME = re.compile(rb'"uptime":"[0-9hm.]+(?:s|ms|\xc2\xb5s)"')
_VERSIONS = re.compile(
    rb'"etcdserver":"3\.\d+\.\d\d","etcdcluster":"(?:3\.\d+\.0|not_decided)"'
)
# The error messages for invalid JSON or URLs are not part of the API contract. Each
# pattern matches only at the start of a word, because a 10 MiB value may be one word.
_ERROR_PATTERNS = {
    b"<bad JSON>": re.compile(
        rb"(?:invalid character |unexpected (?:end of JSON input|EOF)|json: "
        rb"cannot unmarshal "
        rb'|invalid JSON: |(?<![A-Za-z ])[A-Za-z ]+: expected an? )(?:[^"\\]|\\.)*'
    ),
    b"<bad type>": re.compile(rb'mime: [^"]*'),
    b"<bad URL>": re.compile(
        rb'(?:parse |URL (?:scheme|address|must) |expected a peer URL )(?:[^"\\]|\\.)*'
    ),
}
_DATE = re.compile(r"[A-Z][a-z]{2}, \d\d [A-Z][a-z]{2} \d{4} \d\d:\d\d:\d\d GMT")
LENGTH = re.compile(r"Content-Length: \d+")
_POSITIVE = re.compile(r"[1-9]\d*")


class NormalizedResponse(NamedTuple):
    """
    A normalized HTTP response from one server.

    :ivar numbers: TTLs, and times in seconds since the request. They are compared with
        a tolerance.
    """

    text: str
    numbers: tuple[float, ...] = ()


def epoch_seconds(stamp: bytes, fraction: bytes) -> float:
    year, rest = stamp.decode().rsplit("-", 2)[0], stamp.decode()
    month, day = int(rest[len(year) + 1 :][:2]), int(rest[len(year) + 4 :][:2])
    clock = rest.rpartition("T")[2].split(":")
    days = _days_from_civil(int(year), month, day)
    seconds = int(clock[0]) * 3600 + int(clock[1]) * 60 + int(clock[2])
    return days * 86400 + seconds + float(b"0" + fraction)


def _days_from_civil(year: int, month: int, day: int) -> int:
    """Days since 1970-01-01 in the proleptic Gregorian calendar (any year)."""
    year -= month <= 2
    of_era = year % 400
    of_year = (153 * (month + (-3 if month > 2 else 9)) + 2) // 5 + day - 1
    return (
        (year // 400) * 146097
        + of_era * 365
        + of_era // 4
        - of_era // 100
        + of_year
        - 719468
    )


def _sort_nodes(node: dict[str, object]) -> None:
    children = cast("list[dict[str, object]]", node.get("nodes", []))
    children.sort(key=lambda child: str(child.get("key")))
    for child in children:
        _sort_nodes(child)


def mask_error_messages(body: bytes) -> bytes:
    """Replace implementation-specific error messages in a body with their category."""
    for kind, words in _ERROR_PATTERNS.items():
        body = words.sub(kind, body)
    return body


def normalize_body(
    body: bytes, now: float, *, sorted_nodes: bool = True
) -> tuple[str, tuple[float, ...]]:
    """Normalize a body, and extract its times and TTLs."""
    numbers: list[float] = []

    def expiration(found: re.Match[bytes]) -> bytes:
        numbers.append(epoch_seconds(found[1], found[2]) - now)
        return b'"expiration":"<time>"'

    def ttl(found: re.Match[bytes]) -> bytes:
        numbers.append(float(found[1]))
        return b'"ttl":"<seconds>"'

    body = _TTL.sub(ttl, EXPIRATION.sub(expiration, body))
    body = _START_TIME.sub(b'"startTime":"<time>"', body)
    body = _UPTIME.sub(b'"uptime":"<duration>"', body)
    body = _VERSIONS.sub(b"<versions>", body)  # kvd reports a newer version
    body = mask_error_messages(body)
    text = body.decode("utf-8", "backslashreplace")
    if not sorted_nodes and '"nodes":[' in text:
        # Times were extracted in wire order. Sort them, because the listing is
        # unsorted.
        numbers.sort()
        parsed = json.loads(text)
        _sort_nodes(parsed["node"])
        text = json.dumps(parsed, separators=(",", ":"), ensure_ascii=False) + (
            "\n" if text.endswith("\n") else ""
        )
    return text, tuple(numbers)


def _normalize_header(name: str, value: str, *, moving: bool) -> str:
    if name == "Content-Length" and moving:
        value = "<length>"
    if name == "Date" and _DATE.fullmatch(value):
        value = "<date>"
    if name in {"X-Raft-Index", "X-Raft-Term"} and _POSITIVE.fullmatch(value):
        value = "<number>"
    return f"{name}: {value}"


def normalize_response(
    response: WireResponse, now: float, *, sorted_nodes: bool
) -> NormalizedResponse:
    """Normalize a complete response, or only its headers if it has no body."""
    body, numbers = normalize_body(response.body, now, sorted_nodes=sorted_nodes)
    # Timestamps and error messages vary in length.
    moving = b"Time" in response.body or bool(numbers) or "<bad " in body
    lines = [
        response.status,
        *(
            _normalize_header(name, value, moving=moving)
            for name, value in response.headers
            # kvd adds this for the origins that ``cors`` names
            # (differences-appendix.rst).
            if name != "Access-Control-Allow-Credentials"
        ),
        f"({response.framing}{'' if response.complete else ', not complete'})",
        body,
    ]
    return NormalizedResponse("\n".join(lines), numbers)


def describe_difference(oracle: NormalizedResponse, subject: NormalizedResponse) -> str:
    """Describe how two responses differ, or return an empty string."""
    if oracle.text != subject.text:
        return f"--- etcd\n{oracle.text}\n--- kvd\n{subject.text}"
    for expected, got in zip(oracle.numbers, subject.numbers, strict=True):
        # A very large time loses precision as a float, so scale the tolerance.
        if abs(expected - got) > TTL_SLACK_SECONDS + abs(expected) * 1e-9:
            return f"{oracle.text}\n--- etcd {expected} --- kvd {got}"
    return ""
