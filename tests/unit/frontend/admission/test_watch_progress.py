"""Watch progress responses while other clients keep a large fan-out busy."""

import pytest

from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.watchers import CALLBACKS_MAX
from kvd.store.protobuf import messages as pb
from tests.support.watch_listener import Listener


@pytest.mark.parametrize("is_periodic", [False, True])
def test_watch_progress_is_reported_during_steady_writes_to_a_key_with_many_watchers(
    start_member, is_periodic
):
    member = start_member(watch_progress_notify_interval=100)
    for _ in range(CALLBACKS_MAX + 1):
        member.v3.watchers.watch(
            interval(b"busy", b""), position=2, listener=Listener()
        )
    writer, client = member.connect("writer"), member.connect("client")

    def write_for_milliseconds(count):
        for _ in range(count):
            writer.start("Put", pb.PutRequest(key=b"busy"))
            member.clock.rightNow += 0.001
            member.iterate()

    write_for_milliseconds(50)
    revision = member.v3.revision
    create = pb.WatchCreateRequest(key=b"quiet", progress_notify=is_periodic)
    requests = [pb.WatchRequest(create_request=create)]
    if not is_periodic:
        requests.append(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
    watch = client.start("Watch", *requests)
    write_for_milliseconds(300)
    del watch.data[: 5 + watch.response.ByteSize()]  # the "created" response
    assert watch.data
    assert watch.response.watch_id == (0 if is_periodic else -1)
    assert watch.response.header.revision >= revision > 2
