"""
Takes the web UI screenshot for the README and ``docs/operations/web-ui.rst``.

``make picture`` regenerates it from a three-member cluster that runs for some minutes
and loses its leader. Otherwise, the test only checks that a screenshot can be taken.
"""

import json
import os
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from itertools import count, takewhile
from pathlib import Path
from random import Random
from threading import Event

import pytest
from playwright.sync_api import expect

from tests.browser.palette import with_palette
from tests.support.servers import Server

pytestmark = pytest.mark.exhaustive

PICTURE = Path(__file__).parents[2] / "docs/operations/web-ui.png"
REWRITE = os.environ.get("TEST_REWRITE") == "1"
SECONDS = 240 if REWRITE else 2
LEADER_FAILS_AT, LEADER_IS_BACK_AT = 90, 130
BYTES_MAX = 150_000


def use(members: list[Server], done: Event) -> None:
    """Read and write some v3 keys every second, and stop the leader for a while."""
    leader = members[0].leader_name()
    leading, writing, _ = sorted(members, key=lambda member: member.name != leader)
    mood = Random(1)
    started = time.monotonic()
    for second in takewhile(lambda _: not done.is_set(), count()):
        if second == LEADER_FAILS_AT:
            leading.kill()
        if second == LEADER_IS_BACK_AT:
            leading.start()
        for number in range(mood.randrange(9, 14)):
            # Writes may time out or fail while there is no leader.
            key = b64encode(b"/orders/%d/state" % number).decode()
            writing.fetch("/v3/kv/put", "POST", json.dumps({"key": key, "value": key}))
            for _ in range(2):
                writing.fetch("/v3/kv/range", "POST", json.dumps({"key": key}))
        time.sleep(max(0.0, started + second + 1 - time.monotonic()))


@pytest.fixture
def members(make_members):
    """A cluster that has been in use for a while, and still is."""
    members = make_members(3, **{"ui-title": "orders, production"})
    done = Event()
    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(use, members, done)
        try:
            time.sleep(SECONDS)
            yield members
        finally:
            done.set()
        load.result()


def test_cluster_screenshot_is_within_the_size_limit(visit, members, tmp_path):
    page = visit(
        members[0].url,
        "#/cluster?last=10min",
        viewport={"width": 1280, "height": 860},
        device_scale_factor=2,
        color_scheme="light",
    ).page
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")
    expect(page.get_by_role("heading", level=1)).to_contain_text("are healthy")
    page.mouse.move(0, 0)
    picture = with_palette(page, page.screenshot())
    (PICTURE if REWRITE else tmp_path / "web.png").write_bytes(picture)
    assert len(picture) < BYTES_MAX
