"""Tests that the web UI's change history survives a member restart."""

from __future__ import annotations

import json

import pytest

from tests.servers import Server, start_all

pytestmark = pytest.mark.slow


def put(member: Server, path: str, value: str) -> None:
    assert member.fetch(f"/v2/keys{path}", "PUT", f"value={value}")[0] in {200, 201}


def ui_history(member: Server) -> list[object]:
    """Return the web UI's history of one key and its list of all recent changes."""
    key, events = (
        json.loads(member.fetch(f"/ui/api/{rpc_request}")[2])
        for rpc_request in ("key?path=/config/a", "events?below=/")
    )
    return [
        *(key[name] for name in ("changed", "changes", "changes_since")),
        *(events[name] for name in ("changes", "rate", "back")),
    ]


def test_web_ui_change_history_survives_restart(make_cluster):
    (member,) = make_cluster(1, **{"snapshot-count": 150})
    for number in range(200):
        put(member, f"/queue/{number % 10}", str(number))
        if not number % 60:
            put(member, "/config/a", str(number))
    before = ui_history(member)
    assert [change["new"] for change in before[1]] == ["180", "120", "60", "0"]
    member.kill()
    start_all([member])
    assert ui_history(member) == before
