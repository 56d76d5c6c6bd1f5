"""
One other member of the cluster: keeps a connection to it and dials again when it is
lost.
"""

# Twisted leaves amp and Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Callable

import attrs
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.errors import PeerError
from kvd.raft.messages import Message
from kvd.replica.transport.commands import (
    DIRECTORY_CHANGED_REASON,
    ConnectionPurpose,
    RejectionCode,
)
from kvd.replica.transport.outbound_connection import (
    Dialer,
    HelloRejected,
    OutboundConnection,
)
from kvd.replica.transport.peer_counts import PeerCounts
from kvd.replica.transport.send_queue import SendQueue
from kvd.replica.transport.settings import PeerSettings

QUIET_ROUNDS = 5
"""Failed rounds over all URLs of a member before the log says why it is not reached."""


@attrs.define(kw_only=True, eq=False, slots=False)
class Peer:
    """
    Keeps one connection to a member, with a bounded send queue.

    ::

        stopped -- start --> dialling -- Hello accepted --> connected
                               ^  | failed: next URL; after the last one, backoff
                               |  v                            |
                             waiting <------ lost -------------+

    Messages are dropped while not connected, unless the member has dialled us: they go
    on its connection then.

    :ivar connection: our connection to the member, None while there is none.

    :param deliver: takes the member's messages on our connection.
    :param answer: answers its questions there.
    :param removed: called with the member and its reason when it says that we were
        removed.
    :param bootstrapped: called with its reason when it says that we took part before,
        with another data folder.
    :param unreachable: called when a message was dropped or the connection lost.
    """

    _log = Logger()

    member_id: int
    urls: tuple[str, ...]
    _dialler: Dialer
    _clock: IReactorTime
    _random: Callable[[], float]
    _settings: PeerSettings
    _deliver: Callable[[Message], None]
    _answer: Callable[[bytes, bytes], Deferred[bytes]]
    _unreachable: Callable[[int], None]
    _removed: Callable[[int, str], None]
    _bootstrapped: Callable[[str], None]

    def __attrs_post_init__(self) -> None:
        self.url = self.urls[0] if self.urls else ""
        self.connection: OutboundConnection | None = None
        self._connected_since: float | None = None
        self._attempt: Deferred[OutboundConnection] | None = None
        self._retry_call: IDelayedCall | None = None
        self._failures = 0
        self._logged_reason = ""
        self._running = False
        self.counts = PeerCounts()

    # -- for the transport -------------------------------------------------------

    @property
    def connected(self) -> bool:
        """True while there is a connection whose Hellos were accepted."""
        return self.connection is not None

    @property
    def send_queue(self) -> SendQueue | None:
        """
        The send queue of our own connection to the member; None while there is none.
        """
        return self.connection.send_queue if self.connection is not None else None

    @property
    def waiting_bytes(self) -> int:
        """Bytes of messages that the connection has not taken yet."""
        send_queue = self.send_queue
        return send_queue.waiting_bytes if send_queue is not None else 0

    def start(self) -> None:
        """Dial now, and again whenever the connection is lost."""
        self._running = True
        self._dial()

    def set_urls(self, urls: tuple[str, ...]) -> None:
        """Take over the member's new peer URLs; a connection to an old one ends."""
        if urls == self.urls:
            return
        self.urls = urls
        self._failures = 0
        if self.connection is not None:
            if self.url not in urls:
                self.connection.drop("the member's peer URLs changed")
            return
        if self._attempt is not None:
            self._attempt.cancel()
        else:
            self.dial_now()

    def check_directory_id(self, folder_id: int) -> None:
        """
        Check the connection against the id of the member's data folder, now that it is
        known.
        """
        if self.connection is not None and self.connection.directory_id != folder_id:
            self.connection.drop(DIRECTORY_CHANGED_REASON)

    def dial_now(self) -> None:
        """Dial at once instead of waiting any longer: the member seems to be there."""
        if self._retry_call is not None:
            self._retry_call.cancel()
            self._retry_call = None
            self._failures = 0
            self._dial()

    def stop(self) -> Deferred[None]:
        """Dial no more, send what waits, and end the connection; fires when it has ended."""
        self._running = False
        if self._retry_call is not None:
            self._retry_call.cancel()
            self._retry_call = None
        if self._attempt is not None:
            self._attempt.cancel()
        if self.connection is not None:
            if self.send_queue is not None:
                self.send_queue.flush()
            return self.connection.finish("this member is stopping")
        return succeed(None)

    # -- dialling ------------------------------------------------------------------

    def _dial(self) -> None:
        self._retry_call = None
        if not self.urls:
            self._on_dial_failed(Failure(PeerError("the member has no peer URLs")))
            return
        self.url = self.urls[self._failures % len(self.urls)]
        attempt = self._attempt = self._dialler.dial(
            self.url, expected=self.member_id, purpose=ConnectionPurpose.MESSAGES
        )
        attempt.addCallbacks(self._on_connected, self._on_dial_failed)
        attempt.addErrback(
            lambda failure: self._log.failure(
                "internal error while connecting to a peer", failure
            )
        )

    def _on_connected(self, connection: OutboundConnection) -> None:
        self._attempt = None
        self._logged_reason = ""
        self._connected_since = self._clock.seconds()
        self.connection = connection
        connection.send_queue = SendQueue(
            connection,
            member_id=self.member_id,
            settings=self._settings,
            counts=self.counts,
        )
        connection.on_message = self._deliver
        connection.on_rpc = self._answer
        connection.on_round_trip = self.counts.round_trip_seconds.observe
        connection.on_closed = self._on_connection_lost
        self._log.info(
            "connected to member {member_id:x} at {url}",
            member_id=self.member_id,
            url=self.url,
        )

    def _on_dial_failed(self, failure: Failure) -> None:
        self._attempt = None
        if not self._running:
            return
        if isinstance(failure.value, CancelledError):
            self._dial()  # set_urls has cancelled the attempt
            return
        self._failures += 1
        self._log_failure(failure.getErrorMessage())
        rejected = failure.value if isinstance(failure.value, HelloRejected) else None
        if rejected is not None and rejected.refusal is RejectionCode.REMOVED:
            self._removed(self.member_id, failure.getErrorMessage())
        elif rejected is not None and rejected.refusal is RejectionCode.BOOTSTRAPPED:
            self._bootstrapped(failure.getErrorMessage())
        if self.urls and self._failures % len(self.urls):
            self._retry_call = self._clock.callLater(0, self._dial)
        else:
            self._retry_call = self._clock.callLater(
                self._backoff_seconds(), self._dial
            )

    def _backoff_seconds(self) -> float:
        """
        Compute the time until the next attempt: it doubles up to the maximum, and half of it
        is random.
        """
        rounds = min(self._failures // max(len(self.urls), 1), 30)
        seconds = min(
            self._settings.backoff_first_seconds * (1 << max(rounds - 1, 0)),
            self._settings.backoff_max_seconds,
        )
        return seconds * (0.5 + 0.5 * self._random())

    def _log_failure(self, why: str) -> None:
        """
        Log one line for each new reason, not one for each attempt.

        None for the first attempts, a second or so: members that start together, or one
        that is restarted, are not ready for each other at once.
        """
        rounds = self._failures // max(len(self.urls), 1)
        if why != self._logged_reason and rounds >= QUIET_ROUNDS:
            self._logged_reason = why
            self._log.warn(
                "cannot connect to member {member_id:x} at {url}: {why}",
                member_id=self.member_id,
                url=self.url,
                why=why,
            )

    def _on_connection_lost(self, why: str) -> None:
        self.connection = None
        now, since = self._clock.seconds(), self._connected_since
        self._connected_since = None
        # A short connection counts as a failed attempt, so that they do not come in a storm.
        was_stable = (
            since is not None and now - since >= self._settings.backoff_max_seconds
        )
        self._failures = 0 if was_stable else self._failures + 1
        if not self._running:
            return
        self._logged_reason = why
        self.counts.disconnections += 1
        self._log.warn(
            "lost the connection to member {member_id:x} at {url}: {why}",
            member_id=self.member_id,
            url=self.url,
            why=why,
        )
        self._unreachable(self.member_id)
        self._retry_call = self._clock.callLater(self._backoff_seconds(), self._dial)
