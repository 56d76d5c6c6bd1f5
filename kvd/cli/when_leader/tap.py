"""The options of ``twistd kvd-when-leader``, and the service made from them."""

from __future__ import annotations

import math
import sys
from collections.abc import Sequence
from typing import Final, NoReturn

from twisted.application.service import IService, IServiceMaker
from twisted.plugin import getPlugins
from twisted.python import usage

from kvd.base.process.clock import use_monotonic_clock
from kvd.cli.when_leader.program import ServiceFactory, load_program
from kvd.cli.when_leader.service import ElectionSettings
from kvd.client import TLS
from kvd.client.endpoints import Endpoints
from kvd.client.tls import ClientTlsPolicy
from kvd.client.v2 import Client
from kvd.client.v3 import Client as V3Client

_PROGRAM = "kvd-when-leader"
_PASSWORD_BYTES_MAX = 4096
_EXIT_BAD_USAGE = 2
_CLIENTS: Final = {"2": Client, "3": V3Client}
SYNC_SECONDS = 60.0
"""Interval between refreshes of the member list, since client URLs may change."""


class Options(usage.Options):
    """
    The election options, followed by ``--`` and the program that the leader runs.

    :ivar settings: the election settings, set by :meth:`parseOptions`.
    :ivar program: the program that the leader runs, set by :meth:`parseOptions`.
    """

    synopsis = "--election PATH [options] -- PLUGIN [plugin options] | FILE.tac"
    longdesc = (
        "Runs a twistd plugin, or the application in a .tac or .py file, only while "
        "this process is the elected leader. The service starts when this process "
        "wins the election and stops before another process can win it."
    )
    optParameters: Sequence[Sequence[object]] = [
        [
            "endpoints",
            "e",
            "http://127.0.0.1:2379",
            "comma-separated client URLs",
        ],
        [
            "election",
            None,
            None,
            "key prefix reserved for this election, such as /elections/x",
        ],
        ["api", None, "2", "API version, 2 or 3; 3 is compatible with etcdctl elect"],
        ["name", None, None, "name of this candidate [default: host and PID]"],
        ["ttl", None, "30", "seconds until a failed leader is replaced"],
        [
            "margin",
            None,
            None,
            (
                "seconds of the TTL reserved for stopping the service after leadership "
                "is lost [default: TTL / 5]"
            ),
        ],
        ["ca-file", None, "", "CA certificates for verifying https endpoints"],
        ["cert-file", None, "", "client certificate"],
        ["key-file", None, "", "private key of the client certificate"],
        ["username", "u", None, "user name, if authentication is enabled"],
        ["password-file", None, None, "file whose first line is the user's password"],
    ]

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]  # untyped in Twisted
        self.settings: ElectionSettings | None = None
        self.program: ServiceFactory | None = None
        self._words: tuple[str, ...] = ()

    def parseArgs(self, *words: str) -> None:
        """Store the program's command line, which :meth:`parseOptions` validates."""
        self._words = words

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        """
        Parse and validate all options.

        On an error, print one line to standard error and exit. Raising ``UsageError``
        would make twistd print all of its own options first.
        """
        try:
            super().parseOptions(options)  # type: ignore[no-untyped-call]  # untyped in Twisted
            self.settings = self._build_settings()
            self.program = load_program(
                self._words, makers=getPlugins(IServiceMaker), parent=self.parent
            )
        except OSError as problem:
            _exit_with_error(f"{problem.filename}: {problem.strerror}")
        except (usage.UsageError, ValueError) as problem:
            _exit_with_error(str(problem))

    def _build_settings(self) -> ElectionSettings:
        """
        Validate the options and build the election settings.

        :raises usage.UsageError: if an option is invalid. Unreadable files and bad URLs
            raise ``OSError`` or ``ValueError``.
        """
        election: str | None = self["election"]
        if not election or not election.strip("/"):
            raise usage.UsageError(
                "--election is required, for example --election /elections/x"
            )
        for name in ("election", "name", "username"):
            try:
                (self[name] or "").encode()
            except UnicodeEncodeError:
                raise usage.UsageError(f"--{name} must be valid UTF-8") from None
        ttl = self._number_option("ttl")
        margin_seconds = (
            ttl / 5 if self["margin"] is None else self._number_option("margin")
        )
        if self["api"] not in _CLIENTS:
            raise usage.UsageError(f"--api must be 2 or 3, not {self['api']!r}")
        settings = ElectionSettings(
            endpoints=tuple(url for url in self["endpoints"].split(",") if url),
            election=election,
            api=self["api"],
            name=self["name"] or "",
            ttl=int(ttl),
            margin_seconds=margin_seconds,
            tls=TLS.from_files(
                ca_file=self["ca-file"],
                cert_file=self["cert-file"],
                key_file=self["key-file"],
            ),
            auth=self._read_credentials(),
        )
        ClientTlsPolicy(settings.tls)
        if ttl != settings.ttl or not 0 < margin_seconds <= ttl / 2:
            raise usage.UsageError(
                "--ttl must be a whole number of seconds, at least 1, and --margin "
                "must be greater than 0 and at most half of --ttl"
            )
        Endpoints(settings.endpoints, settings.limits, has_tls=settings.tls != TLS())
        return settings

    def _number_option(self, name: str) -> float:
        try:
            number = float(self[name])
        except ValueError:
            number = math.nan
        if not math.isfinite(number):
            raise usage.UsageError(f"--{name} must be a number, not {self[name]!r}")
        return number

    def _read_credentials(self) -> tuple[str, str] | None:
        user, path = self["username"], self["password-file"]
        if user is None and path is None:
            return None
        if not user or not path:
            raise usage.UsageError(
                "--username and --password-file must be given together"
            )
        try:
            with open(path, "rb") as file:
                first = file.readline(_PASSWORD_BYTES_MAX)
            return user, first.decode("utf-8").rstrip("\r\n")
        except UnicodeDecodeError:
            raise usage.UsageError(
                f"the password file {path} is not valid UTF-8"
            ) from None


def makeService(options: Options) -> IService:
    """
    Create the unstarted election service. The child service is created once elected.
    """
    from twisted.internet import reactor  # noqa: PLC0415 -- twistd installs it first

    from kvd.cli.when_leader.service import KillTimer, WhenLeaderService  # noqa: PLC0415 -- after the reactor

    settings, program = options.settings, options.program
    if settings is None or program is None:
        raise usage.UsageError("parseOptions() must be called before makeService()")
    # Leadership deadlines must not be affected by changes to the wall clock.
    use_monotonic_clock(reactor)
    client = _CLIENTS[settings.api](
        reactor,
        settings.endpoints,
        tls=None if settings.tls == TLS() else settings.tls,
        auth=settings.auth,
        limits=settings.limits,
        sync_seconds=SYNC_SECONDS,
    )
    return WhenLeaderService(
        reactor=reactor,
        client=client,
        settings=settings,
        program=program,
        guard=KillTimer(),
    )


def _exit_with_error(problem: str) -> NoReturn:
    sys.stderr.write(f"{_PROGRAM}: {problem}\n")
    raise SystemExit(_EXIT_BAD_USAGE)
