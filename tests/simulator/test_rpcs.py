"""Tests simulated RPCs between members over slow, lossy and cut links."""

import pytest
from twisted.internet.defer import succeed

from kvd.errors import PeerError
from tests.simulator.scenarios.world import World


@pytest.fixture
def world():
    world = World(3)
    world.lead()
    world.request_times = []

    def response(body):
        world.request_times.append(world.timeline.now)
        return succeed(body * 2)

    for member_id in (1, 2, 3):
        world.member(member_id).node.register_leader_rpc("double", response)
    return world


def call_leader_from(world, run):
    return world.submit(run, lambda run: run.node.call_leader("double", b"x"))


def test_follower_receives_the_leaders_response(world):
    responses = call_leader_from(world, world.others(world.lead())[0])
    assert world.until(lambda: responses) == [b"xx"]


def test_rpc_latency_includes_both_link_delays(world):
    leader = world.lead()
    follower = world.others(leader)[0]
    world.network.link(follower.member_id, leader.member_id).seconds = 0.2
    world.network.link(leader.member_id, follower.member_id).seconds = 0.1
    started = world.timeline.now
    responses = call_leader_from(world, follower)
    world.until(lambda: responses)
    assert world.request_times[0] - started >= 0.2
    assert world.timeline.now - started >= 0.3


@pytest.mark.parametrize("back", [False, True])
def test_lost_request_or_response_is_retried(world, back):
    leader = world.lead()
    follower = world.others(leader)[0]
    pair = (follower.member_id, leader.member_id)
    link = world.network.link(*(reversed(pair) if back else pair))
    link.drop = 1.0
    responses = call_leader_from(world, follower)
    world.run(0.2)
    link.drop = 0.0
    assert world.until(lambda: responses) == [b"xx"]
    assert len(world.request_times) == 1 + back


@pytest.mark.parametrize("paused", [False, True])
def test_rpc_reaches_new_leader_after_old_one_is_isolated_or_paused(world, paused):
    leader = world.lead()
    follower = world.others(leader)[0]
    if paused:
        leader.process.pause()
    else:
        world.isolate(leader.member_id)
    responses = call_leader_from(world, follower)
    assert world.until(lambda: responses) == [b"xx"]
    leader.process.resume()


def test_rpc_fails_for_unknown_member_unknown_kind_or_dead_peer(world):
    follower = world.others(world.lead())[0]
    responses = world.submit(
        follower, lambda run: run.transport.call_member(9, b"double", b"")
    )
    assert isinstance(world.until(lambda: responses)[0], PeerError)
    leader = world.lead()
    transport = follower.transport
    responses = world.submit(
        follower, lambda _: transport.call_member(leader.member_id, b"?", b"")
    )
    assert "does not support" in str(world.until(lambda: responses)[0])
    responses = world.submit(
        follower, lambda _: transport.call_member(leader.member_id, b"double", b"")
    )
    world.run(0.0001)
    leader.end()
    assert "lost" in str(world.until(lambda: responses)[0])
