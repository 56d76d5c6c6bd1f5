"""
Key records, and their encoding in an export file as one JSON object per line.

``docs/reference/kvctl-export.rst`` describes the format. Version 1 holds v2 keys, and
version 2 holds v3 keys::

    {"format":"kvd-export","version":1,"prefix":"/","index":9,"consistency":"index"}
    {"key":"/empty","dir":true}
    {"key":"/session","value":"...","ttl":27,"created":7}
    {"end":2}

    {"format":"kvd-export","version":2,"prefix":"","index":9,"consistency":"index"}
    {"key":"/session","value":"...","ttl":27,"lease":"2d4ab5e38b94ce21"}
    {"key64":"/w==","value":"..."}
    {"end":2}
"""

import base64
import binascii
import json
import re
from collections.abc import Mapping
from json.encoder import encode_basestring, encode_basestring_ascii
from typing import Any, Final, NamedTuple

import attrs

from kvd.base.utf8 import to_bytes, to_text

FORMAT: Final = "kvd-export"
VERSIONS: Final = {"2": 1, "3": 2}
"""The export format version for each API version."""
REPLACEMENT: Final = "\N{REPLACEMENT CHARACTER}"
# The line length limit of an export file. It fits the largest possible value, even if
# every byte needs a six-byte JSON escape.
LINE_CHARACTERS_MAX: Final = 64 << 20
TTL_TOLERANCE_SECONDS: Final = 2
"""Remaining TTLs within this many seconds count as equal, to allow for latency."""
MARKER: Final = "kvctl-move"
"""
The key that marks a cluster as the target of an unfinished migration.

Its value is the source's cluster ID. The marker tells an interrupted migration's copy
from a live cluster, and prevents its use as a source.
"""
_TTL_MAX: Final = 2**63 - 1
_TOKENS_MAX: Final = 10_000
_FEW_TOKENS: Final = re.compile(
    rf'(?:"(?:[^"\\]++|\\.)*+"|[^"]){{0,{_TOKENS_MAX}}}+', re.DOTALL
)
"""
Matches a line whose length is in a few strings, like that of any record.

Parsing a long line of another shape, such as ``[{},{},...]``, would take gigabytes.
"""
_LEASE_ID: Final = re.compile("(?:-?[0-9a-f]{1,16})?")
"""A client may choose any signed 64-bit ID. The field is absent without a lease."""
_NOT_AN_OBJECT: Final = "expected one JSON object per line"
_INDEX = "index"
_DIRECTORIES = "directory"


class MalformedLine(ValueError):
    """A line of an export file is invalid. The message says what was expected."""


@attrs.frozen(kw_only=True)
class Header:
    """
    The first line of an export file.

    :ivar prefix: the exported key prefix.
    :ivar index: the etcd index or revision of the export. With ``piecewise``, it is
        that of the first read.
    :ivar piecewise: True if directories were read separately, so the export is not a
        consistent snapshot.
    :ivar api: the API version of the keys, ``2`` or ``3``.
    """

    prefix: str
    index: int
    piecewise: bool = False
    api: str = "2"


class Revisions(NamedTuple):
    """
    A key's create revision, modification revision and version; 0 if unknown.

    For a v2 key, these are the created and modified indexes, and there is no version.
    """

    created: int = 0
    modified: int = 0
    version: int = 0


@attrs.frozen
class Record:
    """
    A key with its value and metadata.

    :ivar key: the key. A v2 directory's key ends with a slash.
    :ivar value: None if the key was deleted.
    :ivar lease: the v3 lease ID, or 0.
    :ivar ttl: the remaining seconds, or None if the key is permanent or expires with
        its lease.
    :ivar lossy: True if the v2 API returned U+FFFD in the key or value. That character
        may replace invalid UTF-8, so the record may differ from the stored bytes.
    """

    key: bytes
    value: bytes | None = attrs.field(repr=False)
    lease: int = 0
    ttl: int | None = None
    lossy: bool = False
    revisions: Revisions = attrs.field(factory=Revisions, eq=False)

    def matches(self, other: Record) -> bool:
        """
        Return whether both records have the same value and lease, and about the same
        TTL.
        """
        if (self.value, self.lease) != (other.value, other.lease):
            return False
        if self.ttl is None or other.ttl is None:
            return self.ttl is other.ttl
        # Allow the two TTLs to differ a little more, because copying a key rounds its
        # TTL to whole seconds several times.
        tolerance = TTL_TOLERANCE_SECONDS + min(self.ttl // 10, 3)
        return abs(self.ttl - other.ttl) <= tolerance

    @property
    def size_bytes(self) -> int:
        """The combined length of the key and the value in bytes."""
        return len(self.key) + len(self.value or b"")

    @property
    def is_permanent(self) -> bool:
        """True if the key has neither a TTL nor a lease."""
        return self.ttl is None and not self.lease

    @property
    def is_about_to_expire(self) -> bool:
        """
        True if the key expires so soon that the source or target cluster may already
        have deleted it.
        """
        return self.ttl is not None and self.ttl <= TTL_TOLERANCE_SECONDS


@attrs.frozen
class EndMarker:
    """
    The last line of an export file, which shows that the file is complete.

    :ivar count: the number of records in the file.
    """

    count: int


type Line = Header | Record | EndMarker


def encode(line: Line, api: str = "2") -> bytes:
    """
    Encode one line of an export file, including the newline.

    :param api: the API version of the keys.
    """
    match line:
        case Record():
            is_directory = api == "2" and line.key.endswith(b"/")
            return encode_key(
                line.key[:-1] if is_directory else line.key,
                None if is_directory else line.value or b"",
                line.revisions.created,
                line.lease,
                line.ttl,
                lossy=line.lossy,
            )
        case Header():
            prefix = to_bytes(line.prefix)
            fields = (
                f'"format":"{FORMAT}","version":{VERSIONS[line.api]},'
                f'{_encode_bytes("prefix", prefix)},"index":{line.index},'
                f'"consistency":"{_DIRECTORIES if line.piecewise else _INDEX}"'
            )
        case EndMarker():
            fields = f'"end":{line.count}'
    return f"{{{fields}}}\n".encode()


def encode_key(
    key: bytes,
    value: bytes | None,
    created: int,
    lease: int,
    ttl: int | None,
    *,
    lossy: bool = False,
) -> bytes:
    """
    Return the line for a record's fields, in a third of the time of ``json.dumps``.

    :param value: None for a v2 directory, whose key has no final slash here.
    """
    content = '"dir":true' if value is None else _encode_bytes("value", value)
    fields = ""
    if lease:
        fields += f',"lease":"{lease:016x}"'
    if ttl is not None:
        fields += f',"ttl":{ttl}'
    if lossy:
        fields += ',"lossy":true'
    if created:
        fields += f',"created":{created}'
    return f"{{{_encode_bytes('key', key)},{content}{fields}}}\n".encode()


def _encode_bytes(name: str, data: bytes) -> str:
    name, text = encode_bytes_field(name, data)
    # The ASCII encoder is five times as fast, and differs only in escaping DEL.
    is_plain = text.isascii() and "\x7f" not in text
    quote = encode_basestring_ascii if is_plain else encode_basestring
    return f'"{name}":{quote(text)}'


def decode(text: str, api: str = "2") -> Line:
    """
    Decode one line of an export file, with or without its newline.

    Unknown fields are ignored, so that later versions can add fields.

    :param api: the API version of the keys.
    :raises MalformedLine: if the line is invalid.
    """
    if len(text) > _TOKENS_MAX and not _FEW_TOKENS.fullmatch(text):
        raise MalformedLine(_NOT_AN_OBJECT)
    try:
        # The document is typed as Any because each field is validated separately.
        document: Any = json.loads(text)
    except ValueError, RecursionError:
        raise MalformedLine(_NOT_AN_OBJECT) from None
    if not isinstance(document, dict):
        raise MalformedLine(_NOT_AN_OBJECT)
    if "format" in document:
        return _parse_header(document)
    if "end" in document:
        return EndMarker(_parse_number(document, "end"))
    return _parse_record(document, api)


def encode_bytes_field(name: str, data: bytes) -> tuple[str, str]:
    """Encode bytes as a UTF-8 field ``name``, or else as a base64 field ``name64``."""
    try:
        return name, data.decode()
    except UnicodeDecodeError:
        return f"{name}64", base64.b64encode(data).decode("ascii")


def _parse_header(document: Mapping[str, object]) -> Header:
    if document["format"] != FORMAT:
        raise MalformedLine(f'expected "format":"{FORMAT}"')
    version = document.get("version")
    api = next((api for api, known in VERSIONS.items() if known == version), None)
    if api is None:
        raise MalformedLine(
            'unsupported export format version; expected "version":1 or 2'
        )
    consistency = document.get("consistency")
    # Use a tuple rather than a set, because the JSON value may be unhashable.
    if consistency not in (_INDEX, _DIRECTORIES):
        raise MalformedLine(f'expected "consistency":"{_INDEX}" or "{_DIRECTORIES}"')
    return Header(
        api=api,
        prefix=to_text(_parse_key(document, "prefix", api)),
        index=_parse_number(document, "index"),
        piecewise=consistency == _DIRECTORIES,
    )


def _parse_record(document: Mapping[str, object], api: str) -> Record:
    key = _parse_key(document, "key", api)
    ttl = _parse_number(document, "ttl") if "ttl" in document else None
    lossy = document.get("lossy", False)
    if not isinstance(lossy, bool):
        raise MalformedLine('the "lossy" field must be true or false')
    value, lease = _parse_value(document), document.get("lease", "")
    if api == "3" and value is None:
        raise MalformedLine(
            'a v3 record must have "value" or "value64": the v3 API has no directories'
        )
    if not isinstance(lease, str) or not _LEASE_ID.fullmatch(lease):
        raise MalformedLine('the "lease" field must be a hexadecimal lease ID')
    if api == "3" and (ttl is None) is bool(lease):
        raise MalformedLine('a v3 record must have both "ttl" and "lease", or neither')
    if value is None:
        key, value = key.rstrip(b"/") + b"/", b""
    created = _parse_number(document, "created") if "created" in document else 0
    return Record(key, value, int(lease or "0", 16), ttl, lossy, Revisions(created))


def _parse_value(document: Mapping[str, object]) -> bytes | None:
    given = [name for name in ("value", "value64", "dir") if name in document]
    if len(given) != 1:
        raise MalformedLine(
            'a record must have exactly one of "value", "value64" and "dir":true'
        )
    if given == ["dir"]:
        if document["dir"] is not True:
            raise MalformedLine('the "dir" field must be true if present')
        return None
    return _parse_bytes_field(document, given[0])


def _parse_bytes_field(document: Mapping[str, object], name: str) -> bytes:
    """Decode a UTF-8 or base64 field written by :func:`encode_bytes_field`."""
    content = document.get(name)
    if not isinstance(content, str):
        raise MalformedLine(f'the "{name}" field must be a string')
    try:
        if name.endswith("64"):
            return base64.b64decode(content, validate=True)
        return content.encode()
    except binascii.Error, ValueError:
        expected = "base64" if name.endswith("64") else "valid Unicode"
        raise MalformedLine(f'the "{name}" field must be {expected}') from None


def _parse_key(document: Mapping[str, object], name: str, api: str) -> bytes:
    """Parse a key, or a prefix of keys."""
    if api == "3":
        data = _parse_bytes_field(
            document, f"{name}64" if f"{name}64" in document else name
        )
        if name == "key" and not data:
            raise MalformedLine('the "key" field must not be empty')
        return data
    key = document.get(name)
    if not isinstance(key, str) or not key.startswith("/"):
        raise MalformedLine(f'the "{name}" field must be a key that begins with /')
    parts = key.split("/")[1:]
    if key != "/" and any(part in {"", ".", ".."} for part in parts):
        raise MalformedLine(
            f'the "{name}" field must be a key without empty, . or .. path components'
        )
    return _parse_bytes_field(document, name)


def _parse_number(document: Mapping[str, object], name: str) -> int:
    number = document.get(name)
    if type(number) is not int or not 0 <= number <= _TTL_MAX:
        raise MalformedLine(f'the "{name}" field must be a non-negative integer')
    return number


def encode_with_replacement(text: str) -> bytes:
    """
    Encode text as the v2 API would return it, replacing lone surrogates with U+FFFD.
    """
    return re.sub("[\ud800-\udfff]", REPLACEMENT, text).encode()


def record_of_v2_node(
    name: str, text: str, is_dir: bool, ttl: int | None, revisions: Revisions
) -> Record:
    """Build the record of a key or directory that the v2 API has returned."""
    key = encode_with_replacement(f"{name}/" if is_dir else name)
    value = encode_with_replacement(text)
    lossy = any(REPLACEMENT.encode() in data for data in (key, value))
    return Record(key, value, ttl=ttl, lossy=lossy, revisions=revisions)
