"""``kvctl --api 3 watch``: shows changes of keys, across failures of members."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import EndpointFailed, Failed
from kvd.cli.kvctl.gateway import Message, as_bytes, end_of, gateway_of
from kvd.cli.kvctl.v3.keys import as_text, show, wrong

INTERRUPTED: Final = 5
_COMPACTED: Final = "etcdserver: mvcc: required revision has been compacted"


def run(context: Context, pause: Callable[[float], object] = time.sleep) -> None:
    """
    Show changes until it is interrupted, or the cluster ends it.

    :param pause: lets these seconds go by before a lost stream is opened again.
    """
    if not 1 <= len(context.args) <= 2:
        raise wrong("bad number of arguments")
    key, end = (*map(as_bytes, context.args), b"")[:2]
    if context.on("prefix"):
        if end:
            raise wrong("`range_end` and `--prefix` are mutually exclusive")
        key, end = key or b"\0", end_of(key)
    first = {"key": key, "range_end": end, "start_revision": context.number("rev")}
    gateway = gateway_of(context)
    has_begun = False
    while True:
        try:
            stream = gateway.call(
                "watch", {"create_request": first}, reads=True, streamed=True
            )
        except Failed as failure:
            if not has_begun or failure.__cause__ is None:
                raise
        else:
            has_begun = True
            with suppress(EndpointFailed), closing(stream["responses"]) as responses:
                for response in responses:
                    _show(context, response)
                    events = response.get("events")
                    if events:
                        first["start_revision"] = events[-1]["kv"]["mod_revision"] + 1
                    elif not first["start_revision"]:
                        first["start_revision"] = response["header"]["revision"] + 1
        pause(1)


def _show(context: Context, response: Message) -> None:
    """
    Print a response, unless it only says that the watch was created.

    :raises Failed: it says that the watch has ended.
    """
    events = response.get("events", [])
    canceled, compacted = response.get("canceled"), response.get("compact_revision", 0)
    if events or canceled:
        numbered = [{**each, "type": 1} if "type" in each else each for each in events]
        document = {"Header": response["header"], "Events": numbered}
        document |= {"CompactRevision": compacted, "Canceled": bool(canceled)}
        lines = (
            f"{each.get('type', 'PUT')}\n{as_text(each['kv']['key'])}\n"
            + as_text(each["kv"].get("value", ""))
            for each in events
        )
        show(context, {**document, "Created": False}, lines)
    if canceled:
        reason = _COMPACTED if compacted else response.get("cancel_reason", "")
        said = f"watch was canceled ({reason})\nError: watch is canceled by the server"
        raise Failed(said, INTERRUPTED)
