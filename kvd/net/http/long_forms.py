"""Parser of forms that are too long for one turn of the reactor: works in slices."""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from twisted.internet.defer import Deferred

from kvd.base.gocompat import strings
from kvd.net.http.exchange import Request
from kvd.net.http.query import form_problem
from kvd.net.http.slices import SLICE_BYTES, SliceQueue, run_in_slices

LONG_BYTES: Final = 4 * SLICE_BYTES
"""Maximum size of a form that is parsed at once; a longer one is parsed in steps."""


def read_long_form(slices: SliceQueue, request: Request) -> Deferred[Request]:
    """
    Parse the form in the body of a request.

    :returns: fires with the request, which then has the fields and no body any more, or
        says what is wrong with it. Cancelling leaves off.
    """
    return run_in_slices(slices, _parse_form(request))


def _parse_form(request: Request) -> Generator[None, None, Request]:
    """
    Parse a form as :func:`kvd.net.http.query.add_fields` does, about ``SLICE_BYTES`` in
    a step.

    The body is let go as soon as it is read: it and what it says may be 10 MiB each.
    """
    data, request.body = request.body, b""
    problem = form_problem(data)
    fields: dict[bytes, bytes] = {}
    at, due = 0, SLICE_BYTES
    try:
        while at < len(data) and not problem:
            end = data.find(b"&", at)
            end = len(data) if end < 0 else end
            equals = data.find(b"=", at, end)
            equals = end if equals < 0 else equals
            name = yield from _unescape_in_steps(data, at, equals)
            value = yield from _unescape_in_steps(data, equals + 1, end)
            if at < end:
                fields.setdefault(name, value)
            at = end + 1
            if at >= due:
                due = at + SLICE_BYTES
                yield
    except strings.BadEscapeError as error:
        problem = str(error)
    request.form_problem = problem
    request.form = fields
    return request


def _unescape_in_steps(data: bytes, at: int, end: int) -> Generator[None, None, bytes]:
    """:raises BadEscapeError: as :func:`kvd.base.gocompat.strings.unescape_query`."""
    parts = []
    while end - at > SLICE_BYTES:
        cut = at + SLICE_BYTES
        escape = data.find(b"%", cut - 2, cut)
        cut = cut if escape < 0 else escape  # an escape is not cut into two
        # An error shows a bad escape with the two bytes behind it, wherever the cut is.
        original = data[at : min(cut + 2, end)]
        parts.append(strings.unescape_query(data[at:cut], original))
        at = cut
        yield
    parts.append(strings.unescape_query(data[at:end]))
    return b"".join(parts)
