"""``kvctl history``: shows a key's past values, and who changed it and when."""

from __future__ import annotations

import time
from typing import Final
from urllib.parse import urlencode

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.cluster_access import are_endpoints_given
from kvd.cli.kvctl.command import Context, align_columns
from kvd.cli.kvctl.documents import (
    is_unknown_path,
    list_field,
    parse_object,
    text_field,
)
from kvd.cli.kvctl.errors import ClusterError, CommandError
from kvd.cli.kvctl.gateway import Message
from kvd.cli.kvctl.jobs import JobPool
from kvd.cli.kvctl.transport import ClientRequest
from kvd.cli.kvctl.tree import TreeStyle, style_for_locale, truncate_value
from kvd.cli.kvctl.v3.keys import print_response
from kvd.net.client_core import parse_endpoint

_HEADINGS: Final = ("REVISION", "TIME", "ACTION", "BY", "VALUE")
_UNKNOWN: Final = "-"


def run(context: Context) -> None:
    """
    Show the revisions of a key, newest first.

    All endpoints are queried, because only the member that received a write knows which
    client sent it.
    """
    query = urlencode({"root": "v3", "path": context.args[0]}, errors="surrogateescape")
    cluster = context.connect(sync=False)

    def fetch_history(url: str) -> Message:
        request = ClientRequest("GET", f"/ui/api/key?{query}")
        try:
            response = cluster.transport.send(
                parse_endpoint(url), request, cluster.deadline()
            )
            if is_unknown_path(response.status, response.body):
                return {"error": "not a kvd member, or its web UI is disabled"}
            return parse_object(response.body)
        except ClusterError as problem:
            return {"error": str(problem)}

    changes: dict[int, Message] = {}
    problems = []
    urls = cluster.endpoints
    for url, document in zip(urls, JobPool().map(fetch_history, urls), strict=True):
        if "changes" not in document:
            problems.append(f"{url}: {text_field(document, 'error')}")
        for change in list_field(document, "changes", dict):
            known = changes.setdefault(change["index"], change)
            known["by"] = known.get("by") or change.get("by", "")
            known["time"] = known["time"] or change["time"]
    if len(problems) == len(urls):
        hint = "history needs kvd members with the web UI enabled (ui: view or edit)"
        raise CommandError(
            "\n".join(["no member returned the key's history", *problems]),
            hint=hint,
        )
    # Warn about unreachable endpoints only if the user named them, because one of the
    # default endpoints is usually closed.
    if are_endpoints_given(context):
        for problem in problems:
            context.warn(f"kvctl: {problem}")
    newest = [changes[revision] for revision in sorted(changes, reverse=True)]
    if context.streams.err.isatty() and not all(change["by"] for change in newest):
        context.warn(
            "hint: BY needs the audit-log option, and each member knows only the "
            "requests it has served since it started; list all members in --endpoints"
        )
    style = style_for_locale(context.environ)
    rows = (_format_row(change, style) for change in newest)
    print_response(context, {"changes": newest}, align_columns([_HEADINGS, *rows]))


def _format_row(change: Message, style: TreeStyle) -> tuple[str, ...]:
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
        truncate_value(value or "", style),
    )
