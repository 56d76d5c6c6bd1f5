"""A fake unary handler, and helpers for gateway requests and chunked responses."""

from twisted.internet.defer import Deferred

LOCK = "/v3lockpb.Lock/Lock"


class FakeUnaryHandler:
    """A fake unary handler that returns ``result`` and records its calls."""

    def __init__(self):
        self.calls = []
        self.result = b""
        self.cancelled = 0

    def __call__(self, caller, request):
        self.calls.append((caller, request))
        if isinstance(self.result, Exception):
            raise self.result
        return self.result

    def wait(self):
        self.result = Deferred(self._cancel)
        return self.result

    def _cancel(self, _waiting):
        self.cancelled += 1


def post(path, body, headers=""):
    data = body.encode() if isinstance(body, str) else body
    head = f"POST {path} HTTP/1.1\r\nHost: kvd\r\nContent-Length: {len(data)}\r\n"
    return f"{head}{headers}\r\n".encode() + data


def chunks(data):
    """Return the chunks of an HTTP response body, which may be incomplete."""
    head, _, rest = data.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 OK\r\n")
    return split_chunks(rest)


def split_chunks(rest):
    found = []
    while rest:
        size, _, rest = rest.partition(b"\r\n")
        length = int(size, 16)
        found.append(rest[:length])
        rest = rest[length + 2 :]
    return found
