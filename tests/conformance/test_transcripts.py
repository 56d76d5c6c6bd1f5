"""Compares the member and health commands of etcdctl and kvctl on both servers."""

import json
import re
import time

import pytest

from tests.conformance.programs import (
    LONG_TIMEOUTS,
    PROGRAMS,
    Program,
    require_etcdctl,
    shared_part,
)
from tests.support.polling import until
from tests.support.servers import Server

pytestmark = pytest.mark.oracle

ELECTION_MS = 1500  # an election during a command would change its output
NEW = "http://127.0.0.1:9"  # nothing listens here
_ID = re.compile(r"(?<![0-9a-f])[0-9a-f]{12,16}(?![0-9a-f])")
# etcdctl tries the endpoints in random order.


class Operator:
    """
    Runs commands against one of the clusters, and normalizes their output.

    :ivar words: maps cluster-specific strings to shared placeholders.
    """

    def __init__(self, servers: list[Server]) -> None:
        self.endpoints = ",".join(server.url for server in servers)
        leads = servers[0].leader_name()
        self.servers = sorted(servers, key=lambda item: item.name != leads)
        self.words: dict[str, str] = {}
        self.ids: dict[str, str] = {}
        members = json.loads(servers[0].fetch("/v2/members")[2])["members"]
        by_name = {member["name"]: member for member in members}
        for word, server in zip(
            ("first", "second", "third"), self.servers, strict=True
        ):
            member = by_name[server.name]
            self.words[member["peerURLs"][0]] = f"<peer URL of {word}>"
            self.words[member["clientURLs"][0]] = f"<client URL of {word}>"
            self.words[member["clientURLs"][0].removeprefix("http://")] = f"<{word}>"
            self.words[f"name={server.name} "] = f"name=<{word}> "
            self.words[f"{server.name}=<peer"] = f"<{word}>=<peer"
            self.words[member["id"]] = f"<id of {word}>"
            self.ids[word] = member["id"]
            self.ids[f"{word} name"] = server.name
            self.ids[f"{word} url"] = member["peerURLs"][0]

    def members_agree(self) -> bool:
        """Return True if all running members have the same member list."""
        running = [server for server in self.servers if server.running]
        return len({server.fetch("/v2/members")[2] for server in running}) == 1

    def type(self, command: str, program: Program) -> tuple[int, list[str]]:
        """Run a command, and return its exit status and its lines in a stable order."""
        words = command.format(**self.ids).split()
        done = program([*LONG_TIMEOUTS, "--endpoints", self.endpoints, *words], b"", {})
        done = shared_part(done)
        output = f"{done.out}--- stderr\n{done.err}"
        output = re.sub(r"\b(?:etcd|kv)ctl member", "<program> member", output)
        added = re.search(r"Added member named new with ID ([0-9a-f]+) ", output)
        if added:
            self.ids["new"] = added[1]
            self.words[added[1]] = "<id of new>"
        for own, word in self.words.items():
            output = output.replace(own, word)
        # Go's message also names the request and the system call.
        output = re.sub(r"(?<=>: ).*: (?=connection refused)", "", output)
        assert not _ID.search(output), output  # no unknown member ID remains
        # Leadership may move on a busy machine, so check only that there is one leader.
        output, leaders = re.subn("isLeader=true", "isLeader=false", output)
        output += f"\n{leaders} of them lead"
        return done.status, sorted(map(_sort_initial_cluster, output.splitlines()))


def _sort_initial_cluster(line: str) -> str:
    """Sort the members in a printed initial cluster, which servers order by ID."""
    name, _, value = line.partition("ETCD_INITIAL_CLUSTER=")
    return line if not value else f"{name}{sorted(value.strip(chr(34)).split(','))}"


# The command, and its exit status.
HEALTHY = [
    ("member list", 0),
    ("member list all", 1),
    ("cluster-health", 0),
    (f"member add new {NEW}", 0),
    ("member list", 0),
    ("cluster-health", 5),
    ("member add other {first url}", 1),
    ("member add other", 1),
    ("member add other bad", 1),
    ("member add other 127.0.0.1:1", 1),
    ("member add other http://127.0.0.1:1,http://127.0.0.1:2", 1),
    ("member add other http://127.0.0.1", 1),
    ("member add other http://127.0.0.1:x", 1),
    ("member add other http://127.0.0.1:1 more", 1),
    ("member add other http://127.0.0.1:1/path", 1),
    ("member update {new} http://127.0.0.1:8,http://127.0.0.1:7", 0),
    ("member list", 0),
    ("member update {new} {first url}", 1),
    ("member update {new} ftp://127.0.0.1:8", 1),
    ("member update {new}", 1),
    ("member update {new} http://127.0.0.1:8,", 1),
    ("member update 1 http://127.0.0.1:8", 1),
    ("member update zz http://127.0.0.1:6", 1),
    ("member remove zz", 1),
    ("member remove 1", 1),
    ("member remove", 1),
    ("member remove {first} {second}", 1),
    ("member remove {new}", 0),
    ("member remove {new}", 1),
    ("member update {new} http://127.0.0.1:5", 1),
    ("member list", 0),
    ("cluster-health", 0),
    ("member nonsense", 3),
]
# Only the exit status of these failures is compared. kvctl recognizes a removed member
# as unknown, and still lists the members if there is no leader.
OWN_OUTPUT = {("member update {new} http://127.0.0.1:5", 1), ("member list", 1)}
DEGRADED = [("cluster-health", 5), ("member list", 0), ("role list", 0)]
UNAVAILABLE = [("cluster-health", 5), ("member list", 1), ("role list", 0)]
NOBODY = [
    ("cluster-health", 4),
    ("member list", 2),
    ("member remove 1", 2),
    (f"member add new {NEW}", 2),
    ("user list", 2),
    ("user add ann", 2),
    ("role grant r --path /a --read", 2),
    ("auth enable", 2),
    ("--no-sync cluster-health", 4),
    ("--no-sync member list", 1),
    ("--no-sync member remove 1", 1),
    ("--no-sync user get ann", 1),
    ("--no-sync role add r", 1),
    ("--no-sync role grant r --path /a --read", 1),
    ("--no-sync auth disable", 1),
]


@pytest.fixture(scope="module")
def operators(make_clusters) -> list[Operator]:
    require_etcdctl()
    options = {
        "strict-reconfig-check": False,
        "join-as-voter": True,
        "election-timeout": ELECTION_MS,
    }
    return [Operator(servers) for servers in make_clusters(**options)]


def compare(operators: list[Operator], commands: list[tuple[str, int]]) -> None:
    """
    Run the commands with each tool on each cluster. etcdctl on etcd is the reference.
    """
    expected: dict[str, tuple[int, list[str]]] = {}
    for name, program in PROGRAMS.items():
        for place, (command, status) in enumerate(commands):
            for operator in operators:
                output = operator.type(command, program)
                reported = expected.setdefault(f"{place}: {command}", output)
                if (command, status) not in OWN_OUTPUT:
                    assert output == reported, (name, command)
                assert output[0] == status, (name, command)
            if command.startswith("member") and status == 0:
                for operator in operators:
                    until(operator.members_agree, "the same member list everywhere")
                time.sleep(0.1)  # etcd drops a change that follows too soon


def test_member_and_health_commands_print_the_same_as_etcdctl(operators) -> None:
    compare(operators, HEALTHY)
    for commands, place in ((DEGRADED, 2), (UNAVAILABLE, 0), (NOBODY, 1)):
        for operator in operators:
            operator.servers[place].kill()
        if commands is DEGRADED:
            # Leadership may have moved to the killed member.
            for operator in operators:
                for server in operator.servers[:2]:
                    until(server.healthy, server.log_tail)
        if commands is UNAVAILABLE:
            for operator in operators:
                operator.servers[1].wait_until_leaderless()
        compare(operators, commands)
        if commands is UNAVAILABLE:
            # The errors differ, because etcd makes the client wait.
            add = f"--timeout 2s --total-timeout 5s member add new {NEW}"
            for program in PROGRAMS.values():
                rejections = [operator.type(add, program) for operator in operators]
                assert [status for status, _ in rejections] == [1, 1]
