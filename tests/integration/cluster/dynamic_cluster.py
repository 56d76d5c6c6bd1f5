"""
A cluster with membership changes, and a background writer that records its writes.
"""

import contextlib
import json
import threading
import time
from collections.abc import Iterator, Sequence
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import attrs

from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    HOST,
    Implementation,
    Server,
    ServerLocation,
    cluster,
    free_ports,
    kill_all,
    start_all,
    try_v3,
)

CHANGE_SECONDS = 30.0
_PAUSE_SECONDS = 0.02  # between two writes of the background writer


class DynamicCluster:
    """
    A test cluster whose members can be added and removed.

    :ivar servers: the current members, by name.
    :ivar serving: the members that are serving clients.
    """

    def __init__(
        self, make: Implementation, directory: Path, size: int, **options: object
    ) -> None:
        self._make = make
        self._directory = directory
        self._options = options
        self.servers = {
            server.name: server for server in cluster(make, directory, size, **options)
        }
        self.serving: list[Server] = []
        self.gone: list[Server] = []

    def start(self) -> None:
        start_all(list(self.servers.values()))
        self.serving = list(self.servers.values())

    def kill(self) -> None:
        kill_all([*self.servers.values(), *self.gone])

    # -- Queries -----------------------------------------------------------------------

    def members(self, by: Server | None = None) -> dict[str, dict]:
        """
        Return the member list keyed by ID, from the given server or any running one.
        """
        _, _, body = (by or self.any_running()).fetch("/v2/members")
        return {item["id"]: item for item in json.loads(body)["members"]}

    def any_running(self, but: Sequence[Server] = ()) -> Server:
        """Return any running server that is not in ``but``."""
        return next(
            item for item in self.servers.values() if item.running and item not in but
        )

    def id_of(self, name: str) -> str:
        (found,) = (
            member_id
            for member_id, member in self.members().items()
            if member["name"] == name
        )
        return found

    def leader(self) -> Server:
        """Wait for a leader that all members know."""
        names: list[str] = []

        def agreed() -> bool:
            names[:] = [s.leader_name() for s in self.servers.values() if s.running]
            return len(set(names)) == 1 and names[0] in self.servers

        until(agreed, "a leader")
        return self.servers[names[0]]

    def followers(self) -> list[Server]:
        leader = self.leader()
        return [server for server in self.servers.values() if server is not leader]

    # -- Membership changes ------------------------------------------------------------

    def change(
        self,
        method: str,
        path: str,
        urls: Sequence[str] = (),
        but: Sequence[Server] = (),
    ) -> tuple[int, dict]:
        """
        Request a membership change, retrying on status 500 as an operator would.

        A change is rejected with 500 while another one, such as a promotion, is in
        progress.
        """
        # A request forwarded to a departing leader would only time out.
        self.leader()
        responses: list[tuple[int, dict]] = []

        def responded() -> bool:
            responses.append(request_change(self.any_running(but), method, path, urls))
            return responses[-1][0] != 500

        until(responded, f"{method} {path} {urls}")
        return responses[-1]

    def add(self, name: str, *, urls: Sequence[str] = ()) -> Server:
        """Add a member at a free address, or at these URLs; it is not started."""
        location = self._free_location(name)
        own = f"http://{HOST}:{location.peer_port}"
        status, document = self.change("POST", "/v2/members", urls or [own])
        assert status == 201, document
        return self._added(name, location, document["id"])

    def add_learner(self, name: str) -> Server:
        """Add a member that stays a learner until it is promoted; it is not started."""
        location = self._free_location(name)
        own = f"http://{HOST}:{location.peer_port}"
        document: dict = {}

        def added() -> bool:
            wanted = {"peerURLs": [own], "isLearner": True}
            # Use the member that lists members next, since others may lag behind.
            document.update(try_v3(self.any_running(), "cluster/member/add", **wanted))
            return "member" in document  # etcd rejects changes just after startup

        until(added, f"{name} as a learner")
        assert document["member"]["isLearner"]
        return self._added(name, location, f"{int(document['member']['ID']):x}")

    def _free_location(self, name: str) -> ServerLocation:
        return ServerLocation(self._directory / name, *free_ports(2))

    def _added(self, name: str, location: ServerLocation, member_id: str) -> Server:
        """Create the unstarted server for a member that was just added."""
        client_port, own = location.client_port, f"http://{HOST}:{location.peer_port}"
        known = [
            f"{member['name'] or name}={url}"
            for member in self.members().values()
            for url in member["peerURLs"]
            if member["name"] or member["id"] == member_id
        ]
        server = Server(
            self._make,
            location,
            {
                "name": name,
                "data-dir": str(location.directory / "data"),
                "listen-client-urls": f"http://{HOST}:{client_port}",
                "advertise-client-urls": f"http://{HOST}:{client_port}",
                "listen-peer-urls": own,
                "initial-advertise-peer-urls": own,
                "initial-cluster": ",".join(known),
                "initial-cluster-state": "existing",
                **self._options,
            },
        )
        self.servers[name] = server
        return server

    def join(self, name: str) -> Server:
        """Add a member, start it, and wait until it serves and votes."""
        server = self.add(name)
        server.start()
        server.wait_ready()
        self.serving.append(server)
        until(lambda: is_voter(server), f"{name} votes")
        return server

    def remove(self, name: str) -> Server:
        """Remove a member from the cluster, without stopping its process."""
        server = self.servers[name]
        member_id = self.id_of(name)
        if server in self.serving:
            self.serving.remove(server)
        status, document = self.change(
            "DELETE", f"/v2/members/{member_id}", but=[server]
        )
        assert status == 204, document
        del self.servers[name]
        self.gone.append(server)
        return server


def request_change(
    server: Server, method: str, path: str, urls: Sequence[str] = ()
) -> tuple[int, dict]:
    """
    Send a v2 membership request. Return its status (500 if no response) and JSON body.
    """
    body = json.dumps({"peerURLs": urls}) if urls else None
    kind = {"Content-Type": "application/json"} if urls else {}
    connection = HTTPConnection(HOST, server.port, timeout=CHANGE_SECONDS)
    try:
        connection.request(method, path, body, kind)
        response = connection.getresponse()
        content = response.read()
    except OSError, HTTPException:
        return 500, {}
    finally:
        connection.close()
    return response.status, json.loads(content) if content else {}


def is_voter(server: Server) -> bool:
    """Return whether the member is a voter rather than a learner."""
    _, _, body = server.fetch("/metrics")
    return b"\netcd_server_is_learner 0" in body


def exit_status(server: Server) -> int:
    """Wait for a member to exit by itself, and return its exit status."""
    assert server._process is not None
    return server._process.wait(WAIT_TIMEOUT_SECONDS)


@attrs.define
class WriteLog:
    """A writer's acknowledged values by key, and its count of each HTTP status."""

    values: dict[str, str] = attrs.Factory(dict)
    statuses: dict[int, int] = attrs.Factory(dict)

    def wait_for_more(self) -> None:
        """Wait until 25 more writes have been acknowledged."""

        def acknowledged() -> int:
            return self.statuses.get(200, 0) + self.statuses.get(201, 0)

        goal = acknowledged() + 25
        until(lambda: acknowledged() >= goal, lambda: self.statuses)


@contextlib.contextmanager
def background_writes(servers: Sequence[Server]) -> Iterator[WriteLog]:
    """
    Write keys to the servers in round-robin order before, during and after the block.

    :param servers: may be modified concurrently, but must never be empty.
    """
    written = WriteLog()
    stop = threading.Event()

    def write() -> None:
        number = 0
        while not stop.is_set():
            server = servers[number % len(servers)]
            key, value = f"/w/{number % 300}", str(number)
            status, _, _ = server.fetch(f"/v2/keys{key}", "PUT", f"value={value}")
            written.statuses[status] = written.statuses.get(status, 0) + 1
            if status in {200, 201}:
                written.values[key] = value
            else:
                written.values.pop(key, None)  # the write's outcome is unknown
            number += 1
            time.sleep(_PAUSE_SECONDS)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        written.wait_for_more()
        yield written
        written.wait_for_more()
    finally:
        stop.set()
        writer.join()


def check_writes_present(written: WriteLog, server: Server) -> None:
    """Check with a linearizable read that every acknowledged write is present."""
    status, _, body = server.fetch("/v2/keys/w?quorum=true")
    assert status == 200
    nodes = json.loads(body)["node"]["nodes"]
    there = {node["key"]: node["value"] for node in nodes}
    lost = {k: v for k, v in written.values.items() if there.get(k) != v}
    assert not lost
    assert len(written.values) > 20
    # 500 means a brief lack of a leader, and 0 means that a dead member did not
    # respond.
    assert not set(written.statuses) - {0, 200, 201, 500}, written.statuses
