"""
An instance of a service, and the values that its key can have.

This module imports nothing of the client, because ``kvctl drain`` needs only these
formats, and would otherwise spend half of its time on loading Twisted and OpenSSL.
"""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import attrs

from kvd.base.stored_text import trimmed

_PLAIN_ADDRESS: Final = re.compile(
    r"[a-zA-Z][\w+.-]*://\S+|(?:[\w.-]+|\[[\w:.%-]+\]):(?P<port>[0-9]{1,5})"
)
_PORTS: Final = range(1, 1 << 16)


def _validate_metadata(found: Mapping[str, str]) -> dict[str, str]:
    made = dict(found)
    if not all(isinstance(text, str) for pair in made.items() for text in pair):
        raise ValueError("metadata keys and values must be strings")
    try:
        "".join([*made, *made.values()]).encode()
    except UnicodeEncodeError:
        raise ValueError("metadata must be text that UTF-8 can encode") from None
    return made


def validate_name(text: str) -> str:
    """
    Validate a service name or instance ID, and return it.

    :raises ValueError: the name is not a valid key component, or would be a hidden key.
    """
    if not text or "/" in text or text.startswith("_") or text in {".", ".."}:
        raise ValueError(
            f"invalid name {text!r}: a name must not be empty, contain a slash, start "
            "with an underscore, or be . or .."
        )
    return text


def _validate_address(_: object, __: object, value: str) -> None:
    is_text = isinstance(value, str) and value and value.isprintable()
    if not is_text or " " in value:
        raise ValueError(
            f"invalid address {value!r}: expected a printable string without spaces"
        )


@attrs.frozen
class Instance:
    """
    An instance of a service.

    :ivar id: an ID that is unique within the service.
    :ivar address: a URL or a ``host:port`` pair.
    :ivar metadata: additional information, such as a zone, version or weight.
    :raises ValueError: the ID, address or metadata is invalid.
    """

    id: str = attrs.field(converter=validate_name)
    address: str = attrs.field(validator=_validate_address)
    metadata: Mapping[str, str] = attrs.field(
        factory=dict, converter=_validate_metadata
    )

    def encode(self, session: str, started_seconds: float | None = None) -> str:
        """
        Encode the instance's address and metadata as the JSON value of its key.

        :param session: a unique string that distinguishes this registration from others
            with the same instance ID.
        :param started_seconds: the Unix time at which the instance's process started.

        :meta private:
        """
        document: dict[str, object] = {
            "address": self.address,
            "metadata": self.metadata,
        }
        if started_seconds is not None:
            document["started"] = float(started_seconds)
        return json.dumps(document | {"session": session}, separators=(",", ":"))


def parse_instance(name: str, value: bytes) -> Instance | None:
    """
    Parse the value of an instance's key, or return None if it is malformed.

    The value is the JSON of :meth:`Instance.encode`, a plain ``host:port``, or a URL.
    Every reader of a registry uses this function, so that all list the same instances.
    """
    try:
        text = trimmed(value.decode()).strip()
        plain = _PLAIN_ADDRESS.fullmatch(text)
        if plain and (plain["port"] is None or int(plain["port"]) in _PORTS):
            return Instance(name, text)
        document = json.loads(text)
        return Instance(name, document["address"], document.get("metadata", {}))
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        return None


def registered_fields(value: bytes) -> dict[str, object]:
    """Return the fields of a value that a registration has written, or else none."""
    with suppress(ValueError, RecursionError):
        match json.loads(value):
            case {"address": str(), "session": str()} as fields:
                return dict(fields)
    return {}


@attrs.frozen
class DrainMarker:
    """
    The value with which ``kvctl drain`` replaces that of an instance's key.

    It has no address, so no reader of any version lists it. It has no lease, so it
    outlasts the program.
    """

    reason: str

    @classmethod
    def parse(cls, value: bytes) -> DrainMarker | None:
        """Parse the value of any key, or return None if it is no marker."""
        if value.startswith(b'{"drained":"'):
            with suppress(ValueError, RecursionError):
                match json.loads(value):
                    case {"drained": str(reason), **rest} if not rest:
                        return cls(reason)
        return None

    def encode(self) -> str:
        """Return the value of the key."""
        return json.dumps({"drained": self.reason}, separators=(",", ":"))
