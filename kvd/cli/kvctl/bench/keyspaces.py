"""The requests that ``kvctl bench`` sends through each API."""

from __future__ import annotations

from typing import TypeAlias
from urllib.parse import urlencode

from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.errors import InvalidResponse
from kvd.cli.kvctl.gateway import Gateway, prefix_range_end, translate_errors
from kvd.cli.kvctl.transport import Request


class V2Keyspace:
    """
    The benchmark's keys in the v2 API.

    :ivar prefix: a directory that no other client uses. It needs no escaping.
    """

    delete_command = "kvctl rm --recursive"

    def __init__(self, cluster: Cluster, prefix: str) -> None:
        self.prefix = prefix
        self._cluster = cluster
        self._path = f"/v2/keys{prefix}"

    def write_requests(self, count: int, value: bytes) -> list[Request]:
        form = urlencode({"value": value}).encode()
        return [Request("PUT", f"{self._path}/{key}", form) for key in range(count)]

    def read_requests(self, count: int, *, linearizable: bool) -> list[Request]:
        query = "?quorum=true" if linearizable else ""
        return [Request("GET", f"{self._path}/{key}{query}") for key in range(count)]

    def delete(self) -> None:
        request = Request("DELETE", f"{self._path}?recursive=true&dir=true")
        response = self._cluster.send(request)
        if response.status not in {200, 404}:
            raise InvalidResponse(response.body.decode("utf-8", "replace"))

    def is_empty(self) -> bool:
        request = Request("GET", f"{self._path}?quorum=true")
        return self._cluster.send(request).status == 404


class V3Keyspace:
    """The benchmark's keys in the v3 API, reached through the JSON gateway."""

    delete_command = "kvctl --api 3 del --prefix"

    def __init__(self, cluster: Cluster, prefix: str) -> None:
        self.prefix = prefix
        self._gateway = Gateway(cluster, cluster.transport.auth)
        key = f"{prefix}/".encode()
        self._range = {"key": key, "range_end": prefix_range_end(key)}

    def write_requests(self, count: int, value: bytes) -> list[Request]:
        with translate_errors():
            # Send one read first, to log in and to report missing permissions before
            # the benchmark starts.
            self.is_empty()
        return self._build_requests("kv/put", count, value=value)

    def read_requests(self, count: int, *, linearizable: bool) -> list[Request]:
        return self._build_requests("kv/range", count, serializable=not linearizable)

    def _build_requests(
        self, method: str, count: int, **fields: object
    ) -> list[Request]:
        keys = (f"{self.prefix}/{key}".encode() for key in range(count))
        return [self._gateway.encode(method, {"key": key, **fields}) for key in keys]

    def delete(self) -> None:
        self._gateway.request("kv/deleterange", self._range, reads=True)

    def is_empty(self) -> bool:
        message = {**self._range, "count_only": True}
        return not self._gateway.request("kv/range", message, reads=True).get("count")


Keyspace: TypeAlias = V2Keyspace | V3Keyspace
