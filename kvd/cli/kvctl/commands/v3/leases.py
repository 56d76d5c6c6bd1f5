"""The ``kvctl lease`` commands."""

import time
from collections.abc import Callable

from kvd.cli.kvctl.apis.gateway import Message, connect_gateway
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.commands.v3.keys import (
    decode_base64_text,
    print_response,
)
from kvd.cli.kvctl.errors import BAD_CONNECTION, CommandError, RetryNotices
from kvd.cli.kvctl.preload import preload


def grant(context: Context) -> None:
    ttl = int(context.args[0])
    response = connect_gateway(context).call("lease/grant", {"TTL": ttl})
    lease, ttl = response["ID"], response["TTL"]
    line = f"lease {lease:016x} granted with TTL({ttl}s)"
    _print_lease_response(context, response, [line], ID=lease, TTL=ttl, Error="")


def revoke(context: Context) -> None:
    lease = int(context.args[0])
    response = connect_gateway(context).call("lease/revoke", {"ID": lease})
    print_response(context, response, [f"lease {lease:016x} revoked"])


def show_ttl(context: Context) -> None:
    lease = int(context.args[0])
    message = {"ID": lease, "keys": context.is_set("keys")}
    response = connect_gateway(context).call("lease/timetolive", message, reads=True)
    ttl, granted = response.get("TTL", 0), response.get("grantedTTL", 0)
    keys = response.get("keys")
    line = f"lease {lease:016x} granted with TTL({granted}s), remaining({ttl}s)"
    if context.is_set("keys"):
        line += f", attached keys([{' '.join(map(decode_base64_text, keys or ()))}])"
    if ttl == -1:
        line = f"lease {lease:016x} already expired"
    more = {"id": lease, "ttl": ttl, "granted-ttl": granted, "keys": keys}
    _print_lease_response(context, response, [line], **more)


def list_leases(context: Context) -> None:
    response = connect_gateway(context).call("lease/leases", {}, reads=True)
    leases = [{"id": entry["ID"]} for entry in response.get("leases", ())]
    lines = [f"found {len(leases)} leases", *(f"{it['id']:016x}" for it in leases)]
    _print_lease_response(context, response, lines, leases=leases)


def keep_alive(context: Context, pause: Callable[[float], object] = time.sleep) -> None:
    lease = int(context.args[0])
    gateway = connect_gateway(context)
    if not context.is_set("once"):
        preload(gateway.cluster.endpoints)
    ttl, renewed = 0, time.monotonic()
    notices = RetryNotices(context.warn, "cannot renew the lease, retrying")
    while True:
        try:
            response = gateway.call("lease/keepalive", {"ID": lease}, reads=True)
        except CommandError as failure:
            if time.monotonic() - renewed >= ttl:
                raise
            notices.report(failure)
            pause(1)
            continue
        notices.reset()
        ttl, renewed = response.get("TTL", 0), time.monotonic()
        if not ttl:
            _report_lost_lease(context, lease)
            return
        line = f"lease {lease:016x} keepalived with TTL({ttl})"
        _print_lease_response(context, response, [line], ID=lease, TTL=ttl)
        if context.is_set("once"):
            return
        pause(ttl / 3)


def _report_lost_lease(context: Context, lease: int) -> None:
    """:raises CommandError: unless a script for etcdctl expects success."""
    if not context.is_etcdctl or context.is_set("once") or context.output == "json":
        text = f"lease {lease:016x} has expired or was revoked"
        hint = "its keys are gone; grant a new lease, and write them again"
        raise CommandError(text, BAD_CONNECTION, hint)
    context.print_lines(f"lease {lease:016x} expired or revoked.")


def _print_lease_response(
    context: Context, response: Message, lines: list[str], **fields: object
) -> None:
    """
    Print a lease response. As in etcdctl, JSON output inlines the header's fields.
    """
    print_response(context, {**response["header"], **fields}, lines)
