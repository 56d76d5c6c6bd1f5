"""Raising the v2 index after a restore."""

import pytest

from kvd.errors import ErrorCode, RequestError
from kvd.store.state_machine import run_to_completion
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.machine import V2


def put(v2, path):
    return v2.apply(index=0, time_ns=0, body=encode_command(Command(Op.SET, path, "v")))


def watch(v2, since):
    received = []
    v2.watch("/", recursive=True, stream=True, since=since, callback=received.append)
    return received


def test_bumping_the_v2_index_keeps_all_keys_and_cancels_existing_watches():
    v2 = V2()
    put(v2, "/a")
    waiting = watch(v2, 22)
    run_to_completion(v2.bump_revision(900))
    for since in (1, 22, 900):
        with pytest.raises(RequestError) as raised:
            watch(v2, since)
        assert raised.value.code == ErrorCode.EVENT_INDEX_CLEARED
    later = watch(v2, v2.revision + 1)
    put(v2, "/b")
    v2.publish()
    assert waiting == [None]
    assert [event.node.modified_index for event in later] == [901]
    assert v2.get("/a", recursive=False, sorted=False).node.modified_index == 1
