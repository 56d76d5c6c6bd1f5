"""Questions between simulated members: links delay, lose and cut them."""

import pytest
from twisted.internet.defer import succeed

from kvd.errors import PeerError
from tests.simulation.world import World


@pytest.fixture
def world():
    world = World(3)
    world.lead()
    world.asked = []

    def answer(body):
        world.asked.append(world.timeline.now)
        return succeed(body * 2)

    for member_id in (1, 2, 3):
        world.member(member_id).node.register_leader_rpc("double", answer)
    return world


def ask(world, run):
    return world.ask(run, lambda run: run.node.call_leader("double", b"x"))


def test_a_follower_gets_the_leaders_answer(world):
    answers = ask(world, world.others(world.lead())[0])
    assert world.until(lambda: answers) == [b"xx"]


def test_a_question_takes_as_long_as_its_links(world):
    leader = world.lead()
    follower = world.others(leader)[0]
    world.network.link(follower.member_id, leader.member_id).seconds = 0.2
    world.network.link(leader.member_id, follower.member_id).seconds = 0.1
    began = world.timeline.now
    answers = ask(world, follower)
    world.until(lambda: answers)
    assert world.asked[0] - began >= 0.2
    assert world.timeline.now - began >= 0.3


@pytest.mark.parametrize("back", [False, True])
def test_a_lost_question_or_answer_is_noticed_and_asked_again(world, back):
    leader = world.lead()
    follower = world.others(leader)[0]
    pair = (follower.member_id, leader.member_id)
    link = world.network.link(*(reversed(pair) if back else pair))
    link.drop = 1.0
    answers = ask(world, follower)
    world.run(0.2)
    link.drop = 0.0
    assert world.until(lambda: answers) == [b"xx"]
    assert len(world.asked) == 1 + back


@pytest.mark.parametrize("paused", [False, True])
def test_a_leader_that_is_cut_off_or_paused_is_replaced(world, paused):
    leader = world.lead()
    follower = world.others(leader)[0]
    if paused:
        leader.process.pause()
    else:
        world.isolate(leader.member_id)
    answers = ask(world, follower)
    assert world.until(lambda: answers) == [b"xx"]
    leader.process.resume()


def test_what_cannot_be_reached_fails(world):
    follower = world.others(world.lead())[0]
    answers = world.ask(follower, lambda run: run.transport.ask(9, b"double", b""))
    assert isinstance(world.until(lambda: answers)[0], PeerError)
    leader = world.lead()
    transport = follower.transport
    answers = world.ask(follower, lambda _: transport.ask(leader.member_id, b"?", b""))
    assert "does not support" in str(world.until(lambda: answers)[0])
    answers = world.ask(
        follower, lambda _: transport.ask(leader.member_id, b"double", b"")
    )
    world.run(0.0001)
    leader.end()
    assert "lost" in str(world.until(lambda: answers)[0])
