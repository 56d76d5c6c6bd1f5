"""Reloads certificates, keys, authorities and revocations without a restart."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Final

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvd.base.timers import Timers
from kvd.errors import ConfigError
from kvd.net.tls.material import days_left
from kvd.net.tls.port import TlsPort

WARN_DAYS: Final = 30.0
"""A certificate that expires within this time is warned about, once a day."""

_DAY_SECONDS: Final = 86_400.0


@attrs.define(eq=False)
class CertificateReloader:
    """
    Reads the files of all TLS ports again, when they have changed or on request.

    What is bad is refused with a line in the log, once for each state of the files,
    and what was read before goes on serving; connections that exist are not touched.

    :param now: the wall clock, aware of its zone.
    :param interval_seconds: time between two looks at the files.
    :param renew: called once a day; true if it has made certificates anew.
    """

    _log = Logger()

    _ports: Mapping[str, TlsPort]
    _clock: IReactorTime
    _now: Callable[[], datetime]
    _interval_seconds: float
    _renew: Callable[[], bool] = lambda: False
    _logged_problems: dict[str, Sequence[str]] = attrs.field(factory=dict, init=False)
    _timers: Timers = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        failed = partial(
            self._log.failure,
            "internal error: TLS certificates are no longer reloaded automatically",
        )
        self._timers = Timers(self._clock, failed)

    def start(self) -> None:
        """Check the certificates' dates now, and watch the files from now on."""
        self._timers.every(_DAY_SECONDS, self._daily, now=True)
        self._timers.every(self._interval_seconds, self.reload)

    def stop(self) -> None:
        self._timers.stop()

    def _daily(self) -> None:
        if self._renew():
            self.reload()
        self.warn()

    def reload(self) -> None:
        """Read all files; changes count for connections from now on."""
        for port_name, port in self._ports.items():
            try:
                is_new = port.load()
            except ConfigError as error:
                if self._logged_problems.get(port_name) != error.problems:
                    self._logged_problems[port_name] = error.problems
                    for line in error.problems:
                        self._log.error(
                            "{port_name} TLS: {line}; still using the previously "
                            "loaded files",
                            port_name=port_name,
                            line=line,
                        )
                continue
            self._logged_problems.pop(port_name, None)
            if is_new:
                self._log.info(
                    "{port_name} TLS: reloaded the certificate files; new connections "
                    "will use them",
                    port_name=port_name,
                )
                self._warn(port_name, port)

    def warn(self) -> None:
        """Log certificates and revocation lists that expire soon or have expired."""
        for port_name, port in self._ports.items():
            self._warn(port_name, port)

    def _warn(self, port_name: str, port: TlsPort) -> None:
        now = self._now()
        ends = [
            (f"the certificate of {subject}", end)
            for subject, end in port.material.expiry_dates()
        ]
        if port.material.next_crl is not None:
            ends.append(("the revocation list", port.material.next_crl))
        for subject, end in ends:
            days = days_left(end, now=now)
            if days < 0:
                self._log.warn(
                    "{port_name} TLS: {subject} expired {days:.0f} days ago",
                    port_name=port_name,
                    subject=subject,
                    days=-days,
                )
            elif days <= WARN_DAYS:
                self._log.warn(
                    "{port_name} TLS: {subject} expires in {days} days",
                    port_name=port_name,
                    subject=subject,
                    days=math.floor(days),
                )

    def days_left(self) -> tuple[tuple[str, float], ...]:
        """
        The days until the first certificate expires, for each file of certificates.
        """
        now = self._now()
        return tuple(
            (option, min(days_left(end, now=now) for end in ends))
            for port in self._ports.values()
            for option, ends in port.files()
        )
