"""An in-memory discovery service with fault injection."""

import json
from io import BytesIO
from typing import NamedTuple
from urllib.parse import parse_qs, urlsplit

from twisted.internet.defer import fail, succeed
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone
from twisted.web.http_headers import Headers

HOST = "http://d.example:2379"
TOKEN_PATH = "/v2/keys/_etcd/registry/T"
URL = f"{HOST}{TOKEN_PATH}"


class DiscoveryResponse(NamedTuple):
    """The part of ``IResponse`` that a client uses."""

    code: int
    etcd_index: int
    body: bytes

    @property
    def headers(self):
        return Headers({"x-etcd-index": [str(self.etcd_index)]})

    def deliverBody(self, protocol):
        protocol.dataReceived(self.body)
        protocol.connectionLost(Failure(ResponseDone()))


class FakeDiscoveryService:
    """
    A fake agent for a discovery service, which stores its v2 keys in a dictionary.

    :ivar scripted_responses: responses for the next requests. None means the real one.
    :ivar requests: the method and path of every request.
    """

    def __init__(self, clock, size="3"):
        self.clock = clock
        self.index = 3
        self.keys = {}
        self.scripted_responses = []
        self.requests = []
        self.lost = []  # errors that replace the responses to successful writes
        if size is not None:
            self.put("_config/size", size)

    def put(self, name, value):
        self.keys[name] = (value, self.index + 1)
        self.index += 1

    def remove(self, name):
        del self.keys[name]
        self.index += 1

    def make_response(self, status, document):
        return DiscoveryResponse(status, self.index, json.dumps(document).encode())

    def error(self, code, message="Message", status=404):
        return self.make_response(
            status, {"errorCode": code, "message": message, "cause": "c", "index": 9}
        )

    def request(self, method, url, headers, body):
        method, url = method.decode(), url.decode()
        parts = urlsplit(url)
        assert url.startswith(HOST), url
        self.requests.append((method, parts.path))
        planned = self.scripted_responses.pop(0) if self.scripted_responses else None
        if isinstance(planned, Exception):
            return fail(planned)
        if planned is not None:
            return succeed(planned)
        name = parts.path.removeprefix(TOKEN_PATH).removeprefix("/")
        if method == "PUT":
            body.startProducing(form := BytesIO())
            return self.create(name, parse_qs(form.getvalue().decode()))
        return succeed(self.get(name))

    def create(self, name, form):
        assert form["prevExist"] == ["false"]
        if name in self.keys:
            return succeed(self.error(105, "Key already exists", 412))
        self.put(name, form["value"][0])
        if self.lost:
            return fail(self.lost.pop())
        node = {"key": name, "createdIndex": self.index}
        return succeed(self.make_response(201, {"action": "create", "node": node}))

    def get(self, name):
        if name:
            if name not in self.keys:
                return self.error(100, "Key not found")
            return self.make_response(
                200, {"action": "get", "node": {"value": self.keys[name][0]}}
            )
        nodes = [
            {"key": f"{TOKEN_PATH}/{key}", "value": value, "createdIndex": index}
            for key, (value, index) in self.keys.items()
            if not key.startswith("_")
        ]
        nodes.reverse()  # deliberately not in order of creation
        hidden = {"key": f"{TOKEN_PATH}/_config", "dir": True}
        return self.make_response(
            200, {"action": "get", "node": {"dir": True, "nodes": [hidden, *nodes]}}
        )
