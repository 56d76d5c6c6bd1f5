"""Tests that attacks on a peer port without TLS have no lasting effect."""

import re
import socket
import struct
from typing import Self

from twisted.protocols import amp

from kvd.raft.codec import encode_message
from kvd.raft.messages import RequestVote
from kvd.replica.transport.commands import Hello, MemberListRequest
from kvd.replica.transport.message_stream import encode_batch_box, frame_message
from kvd.replica.transport.settings import PROTOCOL_VERSION
from kvd.store.membership.cluster_info import decode_cluster_info
from tests.support.servers import HOST, Server, kill_all, start_all

LAST_TERM = (1 << 63) - 1


class PeerAttacker:
    """An attacker's connection to a peer port, made with public knowledge only."""

    def __init__(self, server: Server) -> None:
        self.socket = socket.create_connection((HOST, server.location.peer_port), 10)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def fetch(self, command: type[amp.Command], **values: object) -> dict[str, object]:
        box = command.makeArguments(values, None)
        box[b"_command"], box[b"_ask"] = command.commandName, b"1"
        self.socket.sendall(box.serialize())
        with self.socket.makefile("rb") as response:
            found = amp.AmpBox()
            while size := struct.unpack(">H", response.read(2))[0]:
                key = response.read(size)
                found[key] = response.read(struct.unpack(">H", response.read(2))[0])
        return command.parseResponse(found, None)


def read_directory_id(server: Server) -> int:
    """Return the ID of a member's data directory, which only members know."""
    with open(f"{server.options['data-dir']}/member/folder", encoding="ascii") as file:
        return int(re.search(r"^folder (\w+)$", file.read(), re.MULTILINE)[1], 16)


def check_writable(servers: list[Server], value: str) -> None:
    for server in servers:
        server.wait_ready()
    status, _, _ = servers[0].fetch("/v2/keys/still", "PUT", f"value={value}")
    assert status in {200, 201}


def test_peer_port_attacker_causes_no_lasting_damage(make_cluster):
    servers = make_cluster(3)
    first, second, _ = servers
    versions = {"newest": PROTOCOL_VERSION, "oldest": PROTOCOL_VERSION}
    with PeerAttacker(first) as stranger:
        chunk = stranger.fetch(MemberListRequest, **versions, start=0)["piece"]
    assert b"folder" not in chunk
    facts = decode_cluster_info(chunk)
    ids = {record.name: record.member_id for record in facts.members}
    me, you = ids[second.name], ids[first.name]
    hello = {
        **versions,
        "cluster": facts.cluster_id,
        "member": me,
        "expected": you,
        "purpose": b"messages",
        "ping_milliseconds": 60_000,
    }
    for directory in (None, 1):
        with PeerAttacker(first) as stranger:
            assert stranger.fetch(Hello, **hello, folder=directory)["refusal"]
    # An attacker who knows the directory ID gets in, but cannot exhaust the terms.
    # Stop the real member, whose immediate redial would replace that connection.
    second.stop()
    with PeerAttacker(first) as insider:
        assert not insider.fetch(Hello, **hello, folder=read_directory_id(second))[
            "refusal"
        ]
        vote = RequestVote(you, me, LAST_TERM, LAST_TERM, LAST_TERM, False, True)
        insider.socket.sendall(encode_batch_box(frame_message(encode_message(vote))))
        first.wait_for_log("term rejected")
    second.start()
    check_writable(servers, "1")
    kill_all(servers)
    start_all(servers)
    check_writable(servers, "2")
