"""The same gRPC calls at two servers, and their answers side by side."""

import re
from math import inf

import grpc

from kvd.store.mvcc.messages import METHODS
from tests.servers import HOST

SECONDS = 60
_SERVER_IDS = re.compile(r"^ *(cluster_id|member_id|raft_term): .*\n", re.MULTILINE)
_KEYS = re.compile(r"(?:^keys: .*\n)+", re.MULTILINE)


class CallSide:
    """
    A server under comparison, on one gRPC connection.

    :ivar metadata: of all calls.
    """

    def __init__(self, port):
        self._channel = grpc.insecure_channel(f"{HOST}:{port}")
        self.metadata = ()
        self._tokens = {"": ()}

    def call(self, path, **fields):
        """The text of the response, without what differs between servers, or the error."""
        try:
            response = self._answer(path, **fields)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
        if getattr(response, "TTL", 0) > 0.9 * getattr(response, "grantedTTL", inf):
            response.TTL = (
                response.grantedTTL
            )  # some seconds have passed at one of them
        text = _SERVER_IDS.sub("", str(response))
        # A lease's keys come in any order from etcd.
        return _KEYS.sub(lambda keys: "".join(sorted(keys[0].splitlines(True))), text)

    def _answer(self, path, **fields):
        method = METHODS[path]
        answer = self._channel.unary_unary(
            path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )
        return answer(method.request(**fields), timeout=SECONDS, metadata=self.metadata)

    def sign_in(self, user, password):
        """Get a token for :meth:`become`."""
        path = "/etcdserverpb.Auth/Authenticate"
        token = self._answer(path, name=user, password=password).token
        self._tokens[user] = (("token", token),)

    def become(self, user):
        """Make all calls as a user from now on; empty: as nobody."""
        self.metadata = self._tokens[user]

    def stream(self, path, requests):
        """
        The texts of all responses, and of the end; the client half-closes behind the
        last request.
        """
        method = METHODS[path]
        call = self._channel.stream_stream(
            path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )
        texts = []
        answers = call(
            iter([method.request(**each) for each in requests]),
            timeout=SECONDS,
            metadata=self.metadata,
        )
        try:
            texts += [_SERVER_IDS.sub("", str(each)) for each in answers]
        except grpc.RpcError as error:
            texts.append(f"{error.code().name}: {error.details()}")
        return [*texts, answers.code().name]

    def close(self):
        self._channel.close()


class CallPair:
    """The oracle and the subject."""

    def __init__(self, *ports):
        self.sides = [CallSide(port) for port in ports]

    def agree(self, path, **fields):
        """Call both; nothing may differ. Returns the answer."""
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
