"""The v3 ``put``, ``get`` and ``del`` commands, and helpers for other v3 commands."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Iterable, Sequence
from typing import Final

from kvd.base.gocompat.strings import quote
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import V3_BAD_ARGUMENTS, CommandError
from kvd.cli.kvctl.gateway import (
    BlockingGatewayClient,
    Message,
    as_bytes,
    connect_gateway,
    prefix_range_end,
)
from kvd.cli.kvctl.keys import value_argument
from kvd.cli.kvctl.other_api import missing_key_hint

_BAD_LEASE: Final = "bad lease ID ({}), expecting ID in Hex"


def put(context: Context) -> None:
    """Write a key."""
    lease = parse_int64(context.string_flag("lease"), _BAD_LEASE)
    if lease and context.int_flag("ttl"):
        raise usage_error("--ttl creates a lease, so it cannot be used with --lease")
    if revision := context.int_flag("from-revision"):
        _put_from_revision(context, revision, lease)
        return
    missing = "put command needs 1 argument and input from stdin or 2 arguments"
    value = as_bytes(value_argument(context, usage_error(missing)))
    gateway = connect_gateway(context)
    lease = lease or _grant_lease_for_ttl(context, gateway)
    message = {"key": as_bytes(context.args[0]), "value": value, "lease": lease}
    print_response(context, gateway.call("kv/put", message), ["OK"])


def _grant_lease_for_ttl(context: Context, gateway: BlockingGatewayClient) -> int:
    """Return the ID of a new lease for ``--ttl``, or 0 without that flag."""
    if ttl := context.int_flag("ttl"):
        # The request may be repeated, because a lease without keys just expires.
        return int(gateway.call("lease/grant", {"TTL": ttl}, reads=True)["ID"])
    return 0


def _put_from_revision(context: Context, revision: int, lease: int) -> None:
    """
    Restore a key's value from an earlier revision, unless it is modified concurrently.
    """
    if len(context.args) > 1:
        raise usage_error("put command does not accept a value with `--from-revision`")
    key = {"key": as_bytes(context.args[0])}
    gateway = connect_gateway(context)
    old = gateway.call("kv/range", {**key, "revision": revision}, reads=True)
    if not old.get("kvs"):
        raise CommandError(f"Error: the key did not exist at revision {revision}")
    newest = old["header"]["revision"]
    same = {**key, "target": "MOD", "result": "LESS", "mod_revision": newest + 1}
    value = b64decode(old["kvs"][0].get("value", ""))
    lease = lease or _grant_lease_for_ttl(context, gateway)
    put = {"request_put": {**key, "value": value, "lease": lease}}
    response = gateway.call("kv/txn", {"compare": [same], "success": [put]})
    if not response.get("succeeded"):
        raise CommandError(
            "Error: the key was modified concurrently, so it was not overwritten"
        )
    print_response(context, response, ["OK"])


def get(context: Context) -> None:
    """Read a key, or a range of keys."""
    message = {
        **key_range_fields(context),
        "limit": context.int_flag("limit"),
        "revision": context.int_flag("rev"),
        "keys_only": context.is_set("keys-only"),
    }
    gateway = connect_gateway(context)
    response = gateway.call("kv/range", message, reads=True)
    kvs = response.get("kvs", ())
    names = ("value",) if context.is_set("print-value-only") else ("key", "value")
    lines = (decode_base64_text(kv.get(name, "")) for kv in kvs for name in names)
    print_response(context, response, lines)
    if not kvs and not message["range_end"]:
        hint = missing_key_hint(context, gateway.cluster, context.args[0])
        if hint:
            context.warn(f"hint: {hint}")


def delete(context: Context) -> None:
    """Remove a key, or a range of keys."""
    response = connect_gateway(context).call(
        "kv/deleterange", key_range_fields(context)
    )
    print_response(context, response, [str(response.get("deleted", 0))])


def key_range_fields(context: Context, args: Sequence[str] | None = None) -> Message:
    """
    Build a request's ``key`` and ``range_end`` from the arguments and flags.

    :param args: the key and the optional range end. The default is all arguments.
    :raises CommandError: if the arguments and flags are inconsistent.
    """
    args = context.args if args is None else args
    is_prefix, is_open = context.is_set("prefix"), context.is_set("from-key")
    if is_prefix and is_open:
        raise usage_error(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one"
        )
    key, end = (*map(as_bytes, args), b"")[:2]
    if not is_prefix and not is_open:
        return {"key": key, "range_end": end}
    if len(args) > 1:
        raise usage_error(
            "too many arguments, only accept one argument when `--prefix` or "
            "`--from-key` is set"
        )
    end = prefix_range_end(key) if is_prefix else b"\0"
    return {"key": key or b"\0", "range_end": end}


def parse_int64(text: str, problem: str, base: int = 16) -> int:
    """
    Parse a signed 64-bit integer.

    :param problem: format string for the error, with ``{}`` for Go's error message.
    :param base: 16 for lease IDs, or 10.
    :raises CommandError: if the text is not a valid integer.
    """
    digits = "[0-9]" if base == 10 else "[0-9a-fA-F]"
    is_number = re.fullmatch(f"[+-]?{digits}{{1,99}}", text)
    value = int(text, base) if is_number else 0
    if is_number and -(2**63) <= value < 2**63:
        return value
    why = "value out of range" if is_number else "invalid syntax"
    reason = f"strconv.ParseInt: parsing {quote(as_bytes(text))}: {why}"
    raise usage_error(problem.format(reason))


def print_response(context: Context, response: Message, lines: Iterable[str]) -> None:
    """
    Print and flush the response as JSON with ``--output json``, or else print
    ``lines``.
    """
    if context.output == "json":
        lines = [json.dumps(response, separators=(",", ":"))]
    for line in lines:
        context.print_lines(line)
    context.streams.out.flush()


def usage_error(text: str) -> CommandError:
    """Return the error for invalid arguments, with etcdctl 3's exit status."""
    return CommandError(f"Error: {text}", V3_BAD_ARGUMENTS)


def decode_base64_text(field: str) -> str:
    """Decode a base64 key or value from a gateway message to text."""
    return b64decode(field).decode("utf-8", "surrogateescape")
