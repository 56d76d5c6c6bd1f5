"""``kvctl --api 3 history``: shows what a key was, when it was changed, and by whom."""

from __future__ import annotations

import time
from typing import Final
from urllib.parse import urlencode

from kvd.cli.kvctl.cluster_access import are_endpoints_given
from kvd.cli.kvctl.command import Context, aligned
from kvd.cli.kvctl.documents import listed, read, text
from kvd.cli.kvctl.endpoint import endpoint_of
from kvd.cli.kvctl.errors import ClusterError, Failed
from kvd.cli.kvctl.gateway import Message
from kvd.cli.kvctl.jobs import Jobs
from kvd.cli.kvctl.tree import Style, beginning, printable, style_for
from kvd.cli.kvctl.v3.keys import show, wrong
from kvd.cli.kvctl.wire import Request

_HEADINGS: Final = ("REVISION", "TIME", "ACTION", "BY", "VALUE")
_UNKNOWN: Final = "-"


def run(context: Context) -> None:
    """
    Show the revisions of a key, newest first.

    Each member knows who its own clients were, so all endpoints are asked.
    """
    if len(context.args) != 1:
        raise wrong("history command needs 1 argument, the key")
    asked = urlencode({"root": "v3", "path": context.args[0]}, errors="surrogateescape")
    cluster = context.connect(sync=False)

    def ask(url: str) -> Message:
        request = Request("GET", f"/ui/api/key?{asked}")
        try:
            answer = cluster.wire.ask(endpoint_of(url), request, cluster.deadline())
            return read(answer.body)
        except ClusterError as problem:
            return {"error": str(problem)}

    changes: dict[int, Message] = {}
    problems = []
    urls = cluster.endpoints
    for url, told in zip(urls, Jobs(context).map(ask, urls), strict=True):
        if "changes" not in told:
            problems.append(f"{url}: {text(told, 'error')}")
        for change in listed(told, "changes", dict):
            known = changes.setdefault(change["index"], change)
            known["by"] = known.get("by") or change.get("by", "")
            known["time"] = known["time"] or change["time"]
    if len(problems) == len(urls):
        hint = "history needs kvd members with the web UI enabled (ui: view or edit)"
        raise Failed(
            "\n".join(["Error: no member returned the key's history", *problems]),
            hint=hint,
        )
    if are_endpoints_given(context):  # one of the defaults seldom answers
        for problem in problems:
            context.warn(f"kvctl: {problem}")
    newest = [changes[revision] for revision in sorted(changes, reverse=True)]
    if context.streams.err.isatty() and not all(change["by"] for change in newest):
        context.warn(
            "hint: BY needs the audit-log option, and each member knows only the "
            "requests it has served since it started; list all members in --endpoints"
        )
    style = style_for(context.environ)
    rows = (_row(change, style) for change in newest)
    show(context, {"changes": newest}, aligned([_HEADINGS, *rows]))


def _row(change: Message, style: Style) -> tuple[str, ...]:
    seconds = (change["time"] or 0) / 1000
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
    value = change.get("new")
    if value is None and "new_size" in change:
        value = f"({change['new_size']} bytes)"
    return (
        str(change["index"]),
        moment if seconds else _UNKNOWN,
        change["action"],
        printable(change["by"]) or _UNKNOWN,
        beginning(value or "", style),
    )
