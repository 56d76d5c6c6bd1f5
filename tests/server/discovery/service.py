"""An in-memory discovery service with fault injection."""

from __future__ import annotations

import json
from urllib.parse import parse_qs, unquote, urlsplit

from twisted.internet.defer import Deferred, fail, succeed

from kvd.server.discovery.failures import TimedOut
from kvd.server.discovery.registry import DiscoveryResponse

HOST = "http://d.example:2379"
TOKEN_PATH = "/v2/keys/_etcd/registry/T"
URL = f"{HOST}{TOKEN_PATH}"


class FakeDiscoveryService:
    """
    A fake discovery service that stores its v2 keys in a dictionary.

    :ivar scripted_responses: responses for the next requests. None means the real one.
    :ivar requests: the method and path of every request.
    """

    def __init__(self, clock, size="3"):
        self.clock = clock
        self.index = 3
        self.keys = {}
        self.watches = []
        self.scripted_responses = []
        self.requests = []
        self.lost = []  # errors that replace the responses to successful writes
        if size is not None:
            self.put("_config/size", size)

    def put(self, name, value):
        self.keys[name] = (value, self.index + 1)
        self.notify_watchers()

    def remove(self, name):
        del self.keys[name]
        self.notify_watchers()

    def notify_watchers(self):
        self.index += 1
        watches, self.watches = self.watches, []
        for since, watch in watches:
            if not watch.called and self.index >= since:
                watch.callback(self.make_response(200, {"action": "set"}))
            else:
                self.watches.append((since, watch))

    def make_response(self, status, document):
        return DiscoveryResponse(status, self.index, json.dumps(document).encode())

    def error(self, code, message="Message", status=404):
        return self.make_response(
            status, {"errorCode": code, "message": message, "cause": "c", "index": 9}
        )

    def __call__(self, method, url, *, form="", seconds):
        parts = urlsplit(url)
        assert url.startswith(HOST), url
        self.requests.append((method, parts.path))
        planned = self.scripted_responses.pop(0) if self.scripted_responses else None
        if isinstance(planned, Exception):
            return fail(planned)
        if planned is not None:
            return succeed(planned)
        name = parts.path.removeprefix(TOKEN_PATH).removeprefix("/")
        query = parse_qs(parts.query)
        if query.get("wait") == ["true"]:
            assert query["recursive"] == ["true"]
            return self.watch(int(query["waitIndex"][0]), seconds)
        if method == "PUT":
            return self.create(name, query, form)
        return succeed(self.get(name))

    def watch(self, since, seconds):
        if self.index >= since:
            return succeed(self.make_response(200, {"action": "set"}))
        watch = Deferred()
        self.watches.append((since, watch))

        def late():
            if not watch.called:
                watch.errback(TimedOut("no answer"))

        self.clock.callLater(seconds, late)
        return watch

    def create(self, name, query, form):
        assert query == {"prevExist": ["false"]}
        if name in self.keys:
            return succeed(self.error(105, "Key already exists", 412))
        self.put(name, unquote(form.removeprefix("value=")))
        if self.lost:
            return fail(self.lost.pop())
        node = {"key": name, "createdIndex": self.index}
        return succeed(self.make_response(201, {"action": "create", "node": node}))

    def get(self, name):
        if name:
            if name not in self.keys:
                return self.error(100, "Key not found")
            return self.make_response(200, {"node": {"value": self.keys[name][0]}})
        nodes = [
            {"key": f"{TOKEN_PATH}/{key}", "value": value, "createdIndex": index}
            for key, (value, index) in self.keys.items()
            if not key.startswith("_")
        ]
        nodes.reverse()  # deliberately not in order of creation
        hidden = {"key": f"{TOKEN_PATH}/_config", "dir": True}
        return self.make_response(
            200, {"node": {"dir": True, "nodes": [hidden, *nodes]}}
        )
