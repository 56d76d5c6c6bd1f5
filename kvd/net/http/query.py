"""Parses URL-encoded forms and query strings as Go does."""

from typing import Final

from kvd.base.gocompat import strings
from kvd.base.utf8 import to_bytes, to_text
from kvd.errors import ErrorCode, Incident, RequestError
from kvd.net.http.chunked_body import TOO_LARGE
from kvd.net.http.exchange import Request

FIELDS_MAX: Final = 1000
"""Maximum number of fields in a form or query string. etcd defines only 14."""
# The bytes ``;``, ``%`` and ``+`` as integers. Searching a bytes object for an integer
# is ten times faster than for a one-byte string.
_SEMICOLON: Final = ord(";")
_PERCENT: Final = ord("%")
_PLUS: Final = ord("+")
_TOO_MANY = f"more than {FIELDS_MAX} fields"


def form_fields(request: Request) -> dict[bytes, bytes]:
    """
    Return the merged fields of a request's form body and query string.

    The first value of each name wins, and the body takes precedence.

    :raises RequestError: error code 210, if either is malformed.
    """
    fields = {} if request.form is None else request.form
    block = request.headers
    problem = block.form_problem or request.form_problem
    if block.form and not request.form_problem and request.body:
        found = parse_form_into(fields, request.body)
        problem = problem or found
    if request.query:
        found = parse_query_into(fields, request.query)
        problem = problem or found
    if problem:
        incident = Incident.V2_REQUEST_SIZE if problem == TOO_LARGE else None
        raise RequestError(ErrorCode.INVALID_FORM, problem, incident=incident)
    return fields


def body_field_names(request: Request) -> list[bytes]:
    """
    Return the names in a request's form body in order, including repeated ones.

    Call this only after :func:`form_fields` has accepted the request.
    """
    if request.form_names is not None:
        return request.form_names
    return [
        strings.unescape_query(field.partition(b"=")[0])
        for field in request.body.split(b"&")
        if field
    ]


def parse_query_into(fields: dict[bytes, bytes], query: str) -> str:
    """Parse a query string into ``fields``, like :func:`parse_form_into`."""
    return parse_form_into(fields, to_bytes(query))


def parse_form_into(fields: dict[bytes, bytes], data: bytes) -> str:
    """
    Parse a form into ``fields``, keeping the existing value of a repeated name.

    :returns: the first error message, or "". After an error, ``fields`` may be
        incomplete.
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
    """
    Return an error message if a form has a semicolon or too many fields, else "".

    Go reports a semicolon before any other error.
    """
    if _SEMICOLON in data:
        return "invalid semicolon separator in query"
    return _TOO_MANY if data.count(b"&") >= FIELDS_MAX else ""


def query_values_by_name(query: str) -> dict[str, list[str]]:
    """
    Return all values of each query parameter, in order.

    Malformed fields and fields beyond the first 1,000 are ignored.
    """
    values: dict[str, list[str]] = {}
    for field in query.split("&", FIELDS_MAX)[:FIELDS_MAX]:
        fields: dict[bytes, bytes] = {}
        parse_query_into(fields, field)
        for name, value in fields.items():
            values.setdefault(to_text(name), []).append(to_text(value))
    return values
