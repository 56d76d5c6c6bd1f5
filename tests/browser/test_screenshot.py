"""
Takes the web UI screenshot for the README and ``docs/web.rst``.

``make picture`` regenerates it from a three-member cluster that runs for some minutes
and loses its leader. Otherwise, the test only checks that a screenshot can be taken.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from random import Random

from playwright.sync_api import expect

from tests.browser.palette import with_palette
from tests.servers import Server

PICTURE = Path(__file__).parents[2] / "docs" / "web.png"
REWRITE = os.environ.get("KVD_REWRITE") == "1"
SECONDS = 240 if REWRITE else 2
LEADER_FAILS_AT, LEADER_IS_BACK_AT = 90, 130
BYTES_MAX = 150_000


def use(members: list[Server]) -> None:
    """Write some keys a second, and let the leader fail for a while."""
    leader = members[0].leader_name()
    leading, writing, _ = sorted(members, key=lambda member: member.name != leader)
    mood = Random(1)
    started = time.monotonic()
    for second in range(SECONDS):
        if second == LEADER_FAILS_AT:
            leading.kill()
        if second == LEADER_IS_BACK_AT:
            leading.start()
        for number in range(mood.randrange(9, 14)):
            # Writes may time out or fail while there is no leader.
            writing.fetch(f"/v2/keys/orders/{number}/state", "PUT", f"value={second}")
        time.sleep(max(0.0, started + second + 1 - time.monotonic()))


def test_cluster_screenshot_is_within_the_size_limit(visit, make_members, tmp_path):
    members = make_members(3, **{"ui-title": "orders, production"})
    use(members)
    page = visit(
        members[0].url,
        "#/cluster?last=10min",
        viewport={"width": 1200, "height": 810},
        device_scale_factor=2,
        color_scheme="light",
    ).page
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")
    expect(page.get_by_role("heading", level=1)).to_contain_text("are healthy")
    page.mouse.move(0, 0)
    picture = with_palette(page, page.screenshot())
    (PICTURE if REWRITE else tmp_path / "web.png").write_bytes(picture)
    assert len(picture) < BYTES_MAX
