"""Tests for the web UI's list of leases and locks."""

import pytest

from kvd.frontend.ui import leases
from kvd.store.mvcc.messages import LeaseGrantRequest, Request
from tests.client_port import NOW_NS
from tests.frontend.ui.test_permissions import as_user, users  # noqa: F401 -- a fixture


def grant(page, lease_id, *keys):
    body = Request(lease_grant=LeaseGrantRequest(ID=lease_id, TTL=60))
    page.v3.apply(index=1, time_ns=NOW_NS, body=body.SerializeToString())
    for key in keys:
        page.put_v3(key, f"host {lease_id:x}", lease=lease_id)


def listed(page, **params):
    return page.api("leases", root="v3", **params)


def queues(result):
    return {
        lock["name"]: [entry["lease"] for entry in lock["queue"]]
        for lock in result["locks"]
    }


def test_lease_list_has_each_leases_keys_and_ttls(page):
    grant(page, 0xA, "a", "b", "c", "d")
    grant(page, 0xB)
    first, second = listed(page)["leases"]
    assert (first["id"], first["granted"], first["ttl"]) == ("a", 60, 30)
    assert (first["count"], first["keys"]) == (4, ["a", "b", "c"])
    assert (second["id"], second["keys"]) == ("b", [])


def test_lock_waiters_are_listed_in_creation_order_without_unrelated_leased_keys(page):
    for lease_id in (0xC, 0xA, 0xB):
        grant(page, lease_id, f"/jobs/{lease_id:x}", "/services/web")
    page.put_v3("/jobs/c", "changed later", lease=0xC)
    result = listed(page)
    assert queues(result) == {"/jobs": ["c", "a", "b"]}
    holder = result["locks"][0]["queue"][0]
    assert (holder["revision"], holder["value"]) == (2, "changed later")


def test_lock_list_filtered_by_a_waiter_still_shows_the_lock_holder(page):
    grant(page, 0xC1, "x/c1", "y/c1")
    grant(page, 0xA2, "x/a2")
    assert queues(listed(page, match="a2")) == {"x": ["c1", "a2"]}
    assert queues(listed(page, match="y/")) == {"y": ["c1"]}
    assert [row["id"] for row in listed(page, match="y/")["leases"]] == ["c1"]


def test_lease_list_is_truncated_at_its_limit_and_reports_that_there_are_more(
    page, monkeypatch
):
    monkeypatch.setattr(leases, "ROWS_MAX", 2)
    monkeypatch.setattr(leases, "QUEUE_MAX", 2)
    for lease_id in (1, 2, 3):
        grant(page, lease_id, f"all/{lease_id}", f"own{lease_id}/{lease_id}")
    result = listed(page)
    assert (len(result["leases"]), result["count"], result["more"]) == (2, 3, True)
    assert queues(result) == {"all": [], "own1": ["1"]}  # a holder is never guessed
    monkeypatch.setattr(leases, "LEASES_EXAMINED_MAX", 1)
    assert (listed(page)["count"], listed(page)["more"]) == (1, True)


@pytest.fixture
def leased(page):
    grant(page, 1, "b/3/1", "secret/1")
    grant(page, 2, "secret/2")
    grant(page, 3, "b/3")
    return page


@pytest.mark.usefixtures("leased")
def test_lease_list_shows_only_what_the_viewer_may_read(users):  # noqa: F811
    result = listed(users, **as_user("bob"))
    assert [(row["keys"], row["count"]) for row in result["leases"]] == [
        (["b/3/1"], 1),
        (["b/3"], 1),
    ]
    assert queues(result) == {"b/3": ["1"]}  # bob cannot read all keys of the lock b
    assert not listed(users, match="secret", **as_user("bob"))["count"]
    assert len(listed(users, **as_user("cat"))["leases"]) == 3
    assert users.request_api("leases", root="v3", **as_user("dan")).status == 403
    assert users.request_api("leases", root="v3").status == 401


def test_lease_list_counts_against_the_memory_budget_while_it_is_built(
    page, monkeypatch
):
    ledger, used = page.admission.ledger, []
    monkeypatch.setattr(leases, "_lock_name", lambda *_: used.append(ledger.used_bytes))
    grant(page, 1, "a")
    listed(page)
    assert (used, ledger.used_bytes) == ([leases.LISTING_BYTES], 0)
