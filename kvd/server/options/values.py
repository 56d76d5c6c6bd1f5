"""
The types of options' values: each reads a text and shows a default.

A kind reads text, and shows a default as the text that gives it. A refusal is a
``ValueError`` whose message is what the operator reads; where etcd has words for the
mistake they are used.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from typing import Any
from urllib.parse import urlsplit

import attrs

from kvd.base.gocompat.flags import duration_seconds
from kvd.base.gocompat.urls import normalize_ip
from kvd.base.process.logs import ETCD_LEVELS
from kvd.config import TokenSigning
from kvd.net.listeners.unix import PATH_BYTES_MAX, PREFIX, socket_path
from kvd.net.tls.ciphers import INSECURE_SUITES, SUITES, SUITES_1_3

_DIGITS = re.compile(r"-?[0-9]{1,18}", re.ASCII)
_TRUE = frozenset({"1", "t", "true", "y", "yes", "on"})
_FALSE = frozenset({"0", "f", "false", "n", "no", "off"})
# Control characters, and surrogates: bytes that are no UTF-8, which only a file's name may have.
_CONTROL = re.compile("[\x00-\x1f\x7f\ud800-\udfff]")
_INVALID_PATH_CHARS = re.compile("[\x00-\x1f\x7f]")
_SCHEMES = frozenset({"http", "https", "unix", "unixs"})
_PORT_MAX = 65535
_SIMPLE, _SIGNED = "simple", "jwt"
_SIGNED_PARTS = ("sign-method", "pub-key", "priv-key", "ttl")
_SIGN_METHODS = (
    *(f"{kind}{bits}" for kind in ("RS", "PS", "ES", "HS") for bits in (256, 384, 512)),
    "EdDSA",
)
_VERSION = re.compile(r"[1-9][0-9]?(\.(0|[1-9][0-9]{0,3})){2}")
_HOST = re.compile(r"[A-Za-z0-9._-]{1,253}", re.ASCII)
_PACKAGE = re.compile(r"\*|[A-Za-z0-9_][A-Za-z0-9_./-]*", re.ASCII)

# The words of log-level, and those of etcd's older logger.
_LEVELS = {**ETCD_LEVELS, "WARN": "warn", "PANIC": "fatal", "FATAL": "fatal"}
# Options of etcd 3.6 and later that may come and go.
_GATES = frozenset(
    {
        "AllAlpha",
        "AllBeta",
        "CompactHashCheck",
        "FastLeaseKeepAlive",
        "InitialCorruptCheck",
        "LeaseCheckpoint",
        "LeaseCheckpointPersist",
        "PriorityRequest",
        "SetMemberLocalAddr",
        "StopGRPCServiceOnDefrag",
        "TxnModeWriteWithSharedBuffer",
    }
)


class UnusableValueError(ValueError):
    """
    A readable value that cannot be used: etcd refuses it later, with another status.
    """


class ValueType(ABC):
    """
    The type of an option's value.

    :ivar metavar: one word for the help text.
    """

    @property
    @abstractmethod
    def metavar(self) -> str: ...

    @abstractmethod
    def read(self, text: str) -> object:
        """
        Convert a text to a value.

        :raises ValueError: what was expected instead.
        """

    def show(self, value: object) -> str:
        """Convert a default to the text that gives it; several stand between commas."""
        return ",".join(map(str, value)) if isinstance(value, tuple) else str(value)


@attrs.frozen
class Text(ValueType):
    """
    The type of any text without control characters.

    :ivar path: true if it names a file or a folder.
    """

    metavar: str = "TEXT"
    empty: bool = True
    path: bool = False

    def read(self, text: str) -> str:
        if (_INVALID_PATH_CHARS if self.path else _CONTROL).search(text):
            raise ValueError("expected UTF-8 text without control characters")
        if not text and not self.empty:
            raise ValueError("expected a non-empty value")
        return text


class MemberName(ValueType):
    """A member's name; ``=`` and ``,`` would make initial-cluster ambiguous."""

    metavar = "NAME"

    def read(self, text: str) -> str:
        if not text or _CONTROL.search(text) or "," in text or "=" in text:
            raise ValueError(
                'expected a non-empty name without "=", "," or control characters'
            )
        return text


@attrs.frozen
class Integer(ValueType):
    """
    The type of a whole number in decimal digits and nothing else.

    :ivar zero: value that 0 stands for.
    """

    minimum: int
    maximum: int
    unit: str = ""
    zero: int = 0

    @property
    def metavar(self) -> str:
        return {"ms": "MILLISECONDS", "bytes": "BYTES"}.get(self.unit, "NUMBER")

    def read(self, text: str) -> int:
        value = int(text) if _DIGITS.fullmatch(text) else None
        if value is None or not self.minimum <= value <= self.maximum:
            unit = f" {self.unit}" if self.unit else ""
            raise ValueError(
                f"expected a whole number from {self.minimum} to {self.maximum}{unit}"
            )
        return value or self.zero


@attrs.frozen
class AutoOrInteger(ValueType):
    """A whole number within bounds, or ``auto``, which is read as None."""

    minimum: int
    maximum: int
    metavar: str = "auto|NUMBER"

    def read(self, text: str) -> int | None:
        if text == "auto":
            return None
        try:
            return Integer(self.minimum, self.maximum).read(text)
        except ValueError as error:
            raise ValueError(f"{error}, or auto") from None

    def show(self, value: object) -> str:
        return "auto" if value is None else str(value)


class Version(ValueType):
    """An etcd release number. Patroni fails on anything but three integers."""

    metavar = "VERSION"

    def read(self, text: str) -> str:
        if not _VERSION.fullmatch(text):
            raise ValueError("expected MAJOR.MINOR.PATCH, such as 3.5.27")
        return text


class Boolean(ValueType):
    metavar = "BOOLEAN"

    def read(self, text: str) -> bool:
        word = text.lower()
        if word not in _TRUE | _FALSE:
            raise ValueError("expected true or false")
        return word in _TRUE

    def show(self, value: object) -> str:
        return "true" if value else "false"


@attrs.frozen
class Choice(ValueType):
    """
    The type of one of a few words.

    :ivar unknown: etcd's words where it finds out only after it has read them all.
    """

    words: tuple[str, ...]
    unknown: str = ""

    @property
    def metavar(self) -> str:
        return "|".join(self.words)

    def read(self, text: str) -> str:
        if text not in self.words:
            expected = f"expected one of {', '.join(self.words)}"
            if self.unknown:
                raise UnusableValueError(f'{self.unknown} "{text}", {expected}')
            raise ValueError(expected)
        return text


class Milliseconds(ValueType):
    """
    The type of a duration in Go's notation, ``5s``, ``2h45m`` or ``100ms``, that is kept in
    milliseconds.
    """

    metavar = "DURATION"

    def read(self, text: str) -> int:
        seconds = _parse_duration(text)
        if seconds < 0:
            raise ValueError("expected a non-negative duration")
        return max(round(seconds * 1000), int(seconds > 0))  # 0 may mean never

    def show(self, value: object) -> str:
        for unit, size in (("h", 3_600_000), ("m", 60_000), ("s", 1000)):
            if isinstance(value, int) and value and value % size == 0:
                return f"{value // size}{unit}"
        return f"{value}ms"


class Retention(ValueType):
    """The type of ``auto-compaction-retention``: a duration, or a number alone."""

    metavar = "DURATION"

    def read(self, text: str) -> str:
        if not _DIGITS.fullmatch(text) or text[0] == "-":
            Milliseconds().read(text)
        return text


def _parse_duration(text: str) -> float:
    try:
        return duration_seconds(text)
    except ValueError:
        raise ValueError("expected a duration such as 5s, 2h45m or 100ms") from None


class StringList(ValueType):
    """The type of texts between commas; empty pieces are skipped."""

    metavar = "LIST"

    def read(self, text: str) -> tuple[str, ...]:
        if _CONTROL.search(text):
            raise ValueError(
                "expected a comma-separated list in UTF-8 without control characters"
            )
        return tuple(item.strip() for item in text.split(",") if item.strip())


class CipherSuites(ValueType):
    """The type of cipher suites by Go's names, between commas."""

    metavar = "SUITES"

    def read(self, text: str) -> tuple[str, ...]:
        names = tuple(item.strip() for item in text.split(",") if item.strip())
        for name in names:
            if name in INSECURE_SUITES:
                raise UnusableValueError(
                    f"cipher suite {name} is insecure and not supported"
                )
            if name not in SUITES and name not in SUITES_1_3:
                raise UnusableValueError(f'unexpected TLS cipher suite "{name}"')
        return names


class AuthToken(ValueType):
    """The type of ``auth-token``: ``simple``, or ``jwt`` with its parts between commas."""

    metavar = "TOKENS"

    def read(self, text: str) -> TokenSigning | None:
        kind, *parts = text.split(",")
        if kind == _SIMPLE and not parts:
            return None
        if kind != _SIGNED:
            raise ValueError(
                f"expected {_SIMPLE} or {_SIGNED},sign-method=RS256,priv-key=FILE"
            )
        given: dict[str, str] = {}
        for part in parts:
            name, _, value = part.partition("=")
            if name not in _SIGNED_PARTS or name in given or not value:
                parts_text = ", ".join(_SIGNED_PARTS)
                raise ValueError(
                    f"invalid JWT parameter {part}; expected name=value, at most once "
                    f"each for {parts_text}"
                )
            given[name] = value
        method = given.get("sign-method", "")
        if method not in _SIGN_METHODS:
            raise ValueError(
                f"expected sign-method to be one of {', '.join(_SIGN_METHODS)}"
            )
        public, private = given.get("pub-key", ""), given.get("priv-key", "")
        if not private and (method.startswith("HS") or not public):
            raise ValueError(f"sign-method {method} requires priv-key=FILE")
        ttl = _parse_duration(given.get("ttl", "5m"))
        if ttl < 1:
            raise ValueError("expected a token ttl of at least 1s")
        return TokenSigning(method, public, private, ttl)

    def show(self, value: object) -> str:
        return str(value or _SIMPLE)


class FeatureGates(ValueType):
    """``Name=true,Other=false``, with the names that etcd knows."""

    metavar = "NAME=BOOLEAN,..."

    def read(self, text: str) -> tuple[tuple[str, bool], ...]:
        gates: dict[str, bool] = {}
        for item in filter(None, map(str.strip, text.split(","))):
            name, equals, value = item.partition("=")
            if not equals:
                raise ValueError(f"expected name=true or name=false, not {item!r}")
            if name not in _GATES:
                raise ValueError(f"unrecognized feature gate: {name}")
            gates[name] = Boolean().read(value)
        return tuple(gates.items())


class PackageLevels(ValueType):
    """``package=LEVEL,package2=LEVEL``; the package ``*`` is every one."""

    metavar = "PACKAGE=LEVEL,..."

    def read(self, text: str) -> tuple[tuple[str, str], ...]:
        levels: dict[str, str] = {}
        for item in filter(None, map(str.strip, text.split(","))):
            package, equals, word = item.partition("=")
            level = _LEVELS.get(word.strip().upper())
            if not equals or level is None or not _PACKAGE.fullmatch(package.strip()):
                raise ValueError(
                    "expected package=LEVEL pairs, where LEVEL is CRITICAL, ERROR, "
                    f"WARNING, NOTICE, INFO, DEBUG or TRACE, not {item!r}"
                )
            levels[package.strip()] = level
        return tuple(levels.items())


@attrs.frozen
class Urls(ValueType):
    """
    The type of URLs between commas, kept as given.

    :ivar bind: true if they are listened on, so the host must be an address or localhost.
    :ivar unix: sockets in the file system may be among them.
    :ivar empty: whether there may be none.
    """

    bind: bool = False
    unix: bool = False
    empty: bool = False
    metavar: str = "URLS"

    def read(self, text: str) -> tuple[str, ...]:
        urls = tuple(item.strip() for item in text.split(",") if item.strip())
        if not urls and not self.empty:
            raise ValueError("expected at least one URL, such as http://127.0.0.1:2379")
        for url in urls:
            if self.unix and url.startswith(PREFIX):
                check_unix_url(url)
            else:
                check_url(url, bind=self.bind)
        if len(set(urls)) != len(urls):
            raise ValueError("the list contains the same URL more than once")
        return urls


class Members(ValueType):
    """
    The type of the founding members: ``name=url,name2=url2``.

    A repeated name collects URLs, an empty piece is skipped.
    """

    metavar = "NAME=URL,..."

    def read(self, text: str) -> tuple[tuple[str, tuple[str, ...]], ...]:
        members: dict[str, list[str]] = {}
        for item in filter(None, map(str.strip, text.split(","))):
            name, _, url = item.partition("=")
            if not name or not url:
                raise ValueError(
                    f'expected a member in the form name=url, not "{item}"'
                )
            check_url(url.strip(), bind=False)
            members.setdefault(MemberName().read(name), []).append(url.strip())
        if not members:
            raise ValueError("expected at least one member in the form name=url")
        return tuple((name, tuple(urls)) for name, urls in members.items())

    def show(self, value: Any) -> str:  # noqa: ANN401 -- what it has read
        return ",".join(f"{name}={url}" for name, urls in value for url in urls)


def check_url(url: str, *, bind: bool) -> None:
    """
    Refuse what etcd refuses, in its words, and what kvd cannot serve.

    :raises ValueError: why.
    """
    if _CONTROL.search(url) or " " in url:
        raise ValueError("expected a URL without spaces or control characters")
    scheme, colon, _ = url.partition(":")
    if not colon or scheme not in _SCHEMES:
        raise ValueError(f"URL scheme must be http, https, unix, or unixs: {url}")
    if scheme == "unix":
        raise UnusableValueError(
            f"Unix sockets are not supported for this option; use http or https: {url}"
        )
    if scheme not in {"http", "https"}:
        raise UnusableValueError(
            f"URL scheme {scheme} is not supported; use http or https: {url}"
        )
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ValueError(
            f"expected a URL like http://host:port ({error}): {url}"
        ) from None
    if parts.path or parts.query or parts.fragment:
        raise ValueError(f"URL must not contain a path: {url}")
    if port is None or "@" in parts.netloc:
        raise ValueError(f'URL address does not have the form "host:port": {url}')
    if bind and not normalize_ip(host or ""):
        raise UnusableValueError(f"expected IP in URL for binding ({url})")
    if not host:
        raise UnusableValueError(f'must be "host:port" (unexpected empty host ({url}))')
    if not normalize_ip(host) and not _HOST.fullmatch(host):
        raise ValueError(f"expected a host name or an IP address in URL: {url}")
    if port == 0 and not bind:
        raise ValueError(f"expected a port from 1 to {_PORT_MAX} in URL: {url}")


def check_unix_url(url: str) -> None:
    """
    Check the URL of a Unix socket: an absolute path or, as etcd knows it, ``host:port``
    for the name of a file.

    :raises ValueError: why not.
    """
    path = socket_path(url)
    if _CONTROL.search(url) or len(path.encode()) > PATH_BYTES_MAX:
        raise ValueError(
            f"a Unix socket path must be at most {PATH_BYTES_MAX} bytes long and "
            f"contain no control characters: {url}"
        )
    if not path.startswith("/"):
        check_url(f"http://{path}", bind=False)
    elif path.endswith("/"):
        raise ValueError(f"a Unix socket URL must name a file, not a directory: {url}")
