"""Makes the same gRPC calls to two servers, and compares the responses."""

import re
from math import inf

import grpc

from kvd.store.protobuf.messages import METHODS
from tests.support.servers import HOST

SECONDS = 60
_SERVER_IDS = re.compile(r"^ *(cluster_id|member_id|raft_term): .*\n", re.MULTILINE)
_KEYS = re.compile(r"(?:^keys: .*\n)+", re.MULTILINE)


class CallSide:
    """
    A gRPC connection to one of the two servers under comparison.

    :ivar metadata: sent with every call.
    """

    def __init__(self, port):
        self._channel = grpc.insecure_channel(f"{HOST}:{port}")
        self.metadata = ()
        self._tokens = {"": ()}

    def call(self, path, **fields):
        """Make a call, and return its normalized response or error as text."""
        try:
            response = self._send_call(path, **fields)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
        if getattr(response, "TTL", 0) > 0.9 * getattr(response, "grantedTTL", inf):
            response.TTL = response.grantedTTL  # TTLs may differ by a few seconds
        text = _SERVER_IDS.sub("", str(response))
        # etcd returns the keys of a lease in arbitrary order.
        return _KEYS.sub(lambda keys: "".join(sorted(keys[0].splitlines(True))), text)

    def _send_call(self, path, **fields):
        method = METHODS[path]
        response = self._channel.unary_unary(
            path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )
        return response(
            method.request(**fields), timeout=SECONDS, metadata=self.metadata
        )

    def sign_in(self, user, password):
        """Authenticate a user, and store the token for :meth:`become`."""
        path = "/etcdserverpb.Auth/Authenticate"
        token = self._send_call(path, name=user, password=password).token
        self._tokens[user] = (("token", token),)

    def become(self, user):
        """Make subsequent calls as this user, or anonymously if the name is empty."""
        self.metadata = self._tokens[user]

    def stream(self, path, requests):
        """
        Send the requests and half-close, then return all responses and the status.
        """
        method = METHODS[path]
        call = self._channel.stream_stream(
            path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )
        texts = []
        responses = call(
            iter([method.request(**item) for item in requests]),
            timeout=SECONDS,
            metadata=self.metadata,
        )
        try:
            texts += [_SERVER_IDS.sub("", str(item)) for item in responses]
        except grpc.RpcError as error:
            texts.append(f"{error.code().name}: {error.details()}")
        return [*texts, responses.code().name]

    def close(self):
        self._channel.close()


class CallPair:
    """gRPC connections to the reference server (etcd) and the server under test."""

    def __init__(self, *ports):
        self.sides = [CallSide(port) for port in ports]

    def agree(self, path, **fields):
        """
        Call both servers, assert that the responses match, and return the response.
        """
        oracle, subject = (side.call(path, **fields) for side in self.sides)
        assert subject == oracle, f"{path} {fields}"
        return oracle

    def streams_agree(self, path, requests):
        oracle, subject = (side.stream(path, requests) for side in self.sides)
        assert subject == oracle, f"{path} {requests}"
        return oracle

    def close(self):
        for side in self.sides:
            side.close()
