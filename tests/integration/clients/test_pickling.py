"""Pickling a client, as ``multiprocessing`` does, fails with advice."""

import pickle

import pytest
from twisted.internet import reactor

from kvd.client import aio, sync, v2, v3


def test_pickling_a_client_or_its_objects_names_the_limit(make_cluster):
    (member,) = make_cluster(1)
    with sync.Client(member.url) as client, client.lock("a") as held:
        others = aio.Client(), v2.Client(reactor), v3.Client(reactor)
        for value in (client, client.put, held, client.queue("q"), *others):
            with pytest.raises(TypeError, match="create a client there"):
                pickle.dumps(value)
