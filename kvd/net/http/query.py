"""Parser of forms and queries: names and values, as Go reads them."""

from __future__ import annotations

from typing import Final

from kvd.base.gocompat import strings
from kvd.errors import ErrorCode, RequestError
from kvd.net.http.exchange import Request

FIELDS_MAX: Final = 1000
"""Maximum number of fields of a form or a query; etcd knows fourteen."""
# As numbers: looking for a byte costs a tenth of looking for bytes.
_SEMICOLON, _PERCENT, _PLUS = b";%+"
_TOO_MANY = f"more than {FIELDS_MAX} fields"


def form_fields(request: Request) -> dict[bytes, bytes]:
    """
    Merge the fields of body and query; the first value of a name counts, the body's
    before the query's.

    :raises RequestError: 210.
    """
    fields = {} if request.form is None else request.form
    block = request.block
    problem = block.form_problem or request.form_problem
    if block.form and not request.form_problem and request.body:
        found = add_fields(fields, request.body)
        problem = problem or found
    if request.query:
        found = add_query(fields, request.query)
        problem = problem or found
    if problem:
        raise RequestError(ErrorCode.INVALID_FORM, problem)
    return fields


def add_query(fields: dict[bytes, bytes], query: str) -> str:
    """Do what :func:`add_fields` does, with the query of a URL."""
    return add_fields(fields, query.encode("utf-8", "surrogateescape"))


def add_fields(fields: dict[bytes, bytes], data: bytes) -> str:
    """
    Add the fields of a form to those that are there; returns the first problem.

    With a problem, not all of it may have been read.
    """
    raw_fields = data.split(b"&", FIELDS_MAX)
    if _SEMICOLON in data or len(raw_fields) > FIELDS_MAX:
        return form_problem(data)
    plain = _PERCENT not in data and _PLUS not in data
    for field in raw_fields:
        if not field:
            continue
        name, _, value = field.partition(b"=")
        if not plain:
            try:
                name = strings.unescape_query(name)
                value = strings.unescape_query(value)
            except strings.BadEscapeError as error:
                return str(error)
        if name not in fields:
            fields[name] = value
    return ""


def form_problem(data: bytes) -> str:
    """Find a mistake in a form as a whole; Go reports a semicolon before all else."""
    if _SEMICOLON in data:
        return "invalid semicolon separator in query"
    return _TOO_MANY if data.count(b"&") >= FIELDS_MAX else ""


def all_values(query: str) -> dict[str, list[str]]:
    """
    Collect every value of each name, in their order; without malformed fields, and
    without those after the first thousand.
    """
    values: dict[str, list[str]] = {}
    for field in query.split("&", FIELDS_MAX)[:FIELDS_MAX]:
        fields: dict[bytes, bytes] = {}
        add_query(fields, field)
        for name, value in fields.items():
            values.setdefault(_text(name), []).append(_text(value))
    return values


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")
