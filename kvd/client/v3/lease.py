"""A lease that keeps itself alive, and with it the keys that were written with it."""

from __future__ import annotations

import secrets
from typing import Final

import attrs
from twisted.internet.defer import CancelledError

from kvd.client.errors import RequestRejected
from kvd.client.hold import Ownership, run_shielded
from kvd.client.renewal import Renewal, TtlSettings, remove_with_retries
from kvd.client.retries import Retries
from kvd.client.v3.gateway import Gateway

_TTL_TO_TIMEOUT_RATIO: Final = 6
"""
Divisor of a lease's time to live that gives the time for which one member may be silent: two silent
members leave time to ask a third.
"""


@attrs.define(eq=False, repr=False)
class _LeaseRenewal(Renewal):
    _missing_reason = "the lease expired or was revoked"

    _gateway: Gateway
    _lease_id: int

    async def _renew(self) -> bool:
        return await keep_alive(self._gateway, self._lease_id, self._times.ttl)

    async def _remove(self) -> None:
        await revoke(self._gateway, self._lease_id)


@attrs.define(eq=False, repr=False)
class Lease(Ownership):
    """
    A lease that is renewed until it is lost or released.

    Create one with :meth:`Client.lease`. Its keys are deleted atomically when you call
    :meth:`release`, or when it has not been renewed for ``ttl`` seconds.

    :ivar id: the lease ID. ``etcdctl lease list`` shows it in hexadecimal.
    :ivar ttl: the granted TTL in seconds, which can be longer than the requested one.

    .. versionadded:: 1.0
    """

    id: int
    ttl: int


async def grant_lease(gateway: Gateway, retries: Retries, ttl: int) -> Lease:
    """
    Ask for a lease, and keep it alive from then on.

    Its id is chosen here, so that it can be asked for again when an answer is lost, and be
    given up when the caller waits no more.
    """
    lease_id = new_lease_id()
    start_seconds = retries.clock.seconds()
    try:
        granted = await grant(gateway, lease_id, ttl)
    except CancelledError:
        run_shielded(
            remove_with_retries(retries, ttl, lambda: revoke(gateway, lease_id))
        )
        raise
    renewal = _LeaseRenewal(retries, TtlSettings.from_ttl(granted), gateway, lease_id)
    renewal.start(start_seconds)
    return Lease(renewal, lease_id, granted)


def new_lease_id() -> int:
    """Choose an id that no other client chooses."""
    return 1 + secrets.randbits(62)


async def grant(gateway: Gateway, lease_id: int, ttl: int) -> int:
    """
    Ask for a lease; return the seconds that it lasts. It may be asked for again.

    :raises ClientError:
    :raises ValueError: a ttl that no lease can have.
    """
    if not isinstance(ttl, int) or ttl < 1:
        raise ValueError(
            f"ttl must be a whole number of seconds, at least 1, not {ttl!r}"
        )
    try:
        return await gateway.call(
            "lease/grant",
            {"ID": lease_id, "TTL": ttl},
            lambda response: int(response["TTL"]),
            idempotent=True,
            response_seconds=ttl / _TTL_TO_TIMEOUT_RATIO,
        )
    except RequestRejected as problem:
        if "lease already exists" not in problem.message:
            raise
        return ttl  # or more: the answer to an earlier try was lost


async def keep_alive(gateway: Gateway, lease_id: int, ttl: int) -> bool:
    """
    Renew a lease for another ``ttl`` seconds; False: it has ended.

    :raises ClientError:
    """
    return await gateway.call(
        "lease/keepalive",
        {"ID": lease_id},
        lambda response: "TTL" in response,
        idempotent=True,
        response_seconds=ttl / _TTL_TO_TIMEOUT_RATIO,
    )


async def revoke(gateway: Gateway, lease_id: int) -> None:
    """
    End a lease, and with it its keys.

    :raises LeaseNotFound: it has ended.
    """
    message = {"ID": lease_id}
    await gateway.call("lease/revoke", message, lambda _: None, idempotent=True)
