"""Closing an in-memory member warns about resources that the test left open."""

import warnings

import pytest
from twisted.internet.protocol import Factory

from kvd.client.v2 import Client
from kvd.testing import InMemoryMember, LeftoverWarning


def leftovers(member):
    """Close the member, and return the messages of its leftover warnings."""
    with warnings.catch_warnings(record=True) as reported:
        warnings.simplefilter("always")
        member.close()
    assert {warning.category for warning in reported} <= {LeftoverWarning}
    assert all(warning.filename == __file__ for warning in reported)
    return [str(warning.message) for warning in reported]


def test_closing_the_cluster_gives_no_warning_if_the_program_closed_everything():
    member = InMemoryMember()
    client = member.client()
    member.result_of(client.set("/a", "1"))
    watch = client.watch("/a")
    member.result_of(watch.start())
    changed = watch.next()
    changed.addErrback(lambda _: None)
    member.settle()
    watch.close()

    assert leftovers(member) == []


def test_closing_the_cluster_finishes_requests_in_flight():
    member = InMemoryMember()
    written = member.client().set("/a", "1")

    assert leftovers(member) == []
    assert written.result.node.value == "1"


def test_closing_the_cluster_warns_about_an_open_watch():
    member = InMemoryMember()
    watch = member.client().watch("/a")
    watch.each(lambda _: None)
    member.settle()

    (reported,) = leftovers(member)
    assert reported.startswith("watches that were not closed: GET /v2/keys/a?wait=true")


def test_closing_the_cluster_warns_about_an_unclosed_client():
    member = InMemoryMember()
    client = Client(member.reactor, [member.url])
    member.result_of(client.set("/a", "1"))

    reported = leftovers(member)
    assert reported[0] == ("client connections that were not closed: to 10.0.0.1:2379")


def test_closing_the_cluster_warns_about_a_pending_timer_by_name():
    member = InMemoryMember()
    for _ in range(7):
        member.reactor.callLater(5, leftovers, member)

    (reported,) = leftovers(member)
    assert reported.startswith("timers that were not canceled: ")
    assert f"{__name__}.leftovers in 5 s" in reported
    assert reported.endswith("and 2 more")


def test_closing_the_cluster_warns_about_an_open_port():
    member = InMemoryMember()
    port = member.reactor.listenTCP(8080, Factory()).getHost().port

    assert leftovers(member) == [f"ports that were not closed: {port}"]


def test_closing_the_cluster_warns_about_an_injected_fault_that_never_triggered():
    member = InMemoryMember()
    member.lose_next_response(method="PUT", key="/a")
    member.fail_next(4, method="GET")
    with pytest.raises(Exception, match="injected"):
        member.result_of(member.client().get("/"))

    assert leftovers(member) == [
        (
            "injected faults that matched no request: lose the response 1 x PUT "
            "/v2/keys/a to m1"
        )
    ]
