"""The commands of ``lease``: leases of the v3 API."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from kvd.cli.kvctl.command import Context, Run
from kvd.cli.kvctl.errors import Failed
from kvd.cli.kvctl.gateway import BAD_CONNECTION, Message, gateway_of
from kvd.cli.kvctl.v3.keys import as_text, number_of, show, wrong

_BAD_ID: Final = "bad lease ID arg ({}), expecting ID in Hex"


def _argument(context: Context, missing: str = "lease ID as argument") -> str:
    """:raises Failed: there is not one argument."""
    if len(context.args) != 1:
        raise wrong(f"lease {context.path[-1].name} command needs {missing}")
    return context.args[0]


def _grant(context: Context) -> None:
    ttl = number_of(_argument(context, "TTL argument"), "bad TTL ({})", 10)
    response = gateway_of(context).call("lease/grant", {"TTL": ttl})
    lease, ttl = response["ID"], response["TTL"]
    line = f"lease {lease:016x} granted with TTL({ttl}s)"
    _show(context, response, [line], ID=lease, TTL=ttl, Error="")


def _revoke(context: Context) -> None:
    lease = number_of(_argument(context, "1 argument"), _BAD_ID)
    response = gateway_of(context).call(
        "lease/revoke", {"ID": lease}, error="failed to revoke lease ({})"
    )
    show(context, response, [f"lease {lease:016x} revoked"])


def _timetolive(context: Context) -> None:
    lease = number_of(_argument(context), _BAD_ID)
    message = {"ID": lease, "keys": context.on("keys")}
    response = gateway_of(context).call("lease/timetolive", message, reads=True)
    ttl, granted = response.get("TTL", 0), response.get("grantedTTL", 0)
    keys = response.get("keys")
    line = f"lease {lease:016x} granted with TTL({granted}s), remaining({ttl}s)"
    if context.on("keys"):
        line += f", attached keys([{' '.join(map(as_text, keys or ()))}])"
    if ttl == -1:
        line = f"lease {lease:016x} already expired"
    more = {"id": lease, "ttl": ttl, "granted-ttl": granted, "keys": keys}
    _show(context, response, [line], **more)


def _list(context: Context) -> None:
    response = gateway_of(context).call("lease/leases", {}, reads=True)
    leases = [{"id": each["ID"]} for each in response.get("leases", ())]
    lines = [f"found {len(leases)} leases", *(f"{each['id']:016x}" for each in leases)]
    _show(context, response, lines, leases=leases)


def _keep_alive(
    context: Context, pause: Callable[[float], object] = time.sleep
) -> None:
    lease = number_of(_argument(context), _BAD_ID)
    gateway = gateway_of(context)
    ttl, renewed = 0, time.monotonic()
    while True:
        try:
            response = gateway.call("lease/keepalive", {"ID": lease}, reads=True)
        except Failed:
            if time.monotonic() - renewed >= ttl:
                raise
            pause(1)
            continue
        ttl, renewed = response.get("TTL", 0), time.monotonic()
        if not ttl and context.on("once"):
            text = "Error: etcdserver: requested lease not found"
            raise Failed(text, BAD_CONNECTION)
        if not ttl:
            context.say(f"lease {lease:016x} expired or revoked.")
            return
        line = f"lease {lease:016x} keepalived with TTL({ttl})"
        _show(context, response, [line], ID=lease, TTL=ttl)
        if context.on("once"):
            return
        pause(ttl / 3)


def _show(
    context: Context, response: Message, lines: list[str], **fields: object
) -> None:
    """Print a response, in whose JSON the fields of the header are beside the others."""
    show(context, {**response["header"], **fields}, lines)


RUN: Final[dict[str, Run]] = {
    "lease grant": _grant,
    "lease revoke": _revoke,
    "lease timetolive": _timetolive,
    "lease list": _list,
    "lease keep-alive": _keep_alive,
}
