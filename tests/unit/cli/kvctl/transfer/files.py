"""Builds export files, and runs export and import against an in-memory member."""

import json
import shlex

from kvd.cli.kvctl.connection.transport import EndpointResponse
from kvd.cli.kvctl.transfer.clients import LIMITS, ClusterClients
from kvd.cli.kvctl.transfer.file_transfer import ClusterEnd
from kvd.cli.kvctl.transfer.records import EndMarker, Header, Record, encode
from kvd.client.v2 import KeyNotFound
from kvd.client.v3 import Put, prefix
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.testing import InMemoryMember
from tests.unit.cli.kvctl.fake_transport import make_context, run_command


def v2_record(key, value=None, **others):
    """Build a v2 record. Without a value, it is a directory."""
    if value is None:
        return Record(f"{key}/".encode(), b"", **others)
    return Record(key.encode(), value, **others)


def export_file(*records, prefix="/p", api="2", count=None):
    end = EndMarker(len(records) if count is None else count)
    lines = [Header(prefix=prefix, index=3, api=api), *records, end]
    return b"".join(encode(line, api) for line in lines)


def enable_v3_auth(member, **prefixes_by_user):
    """Add root, and users who may only read one prefix. Every password is ``pw``."""
    client = member.v3_client()

    def call(method, **message):
        member.result_of(client.call(f"auth/{method}", message))

    for name in ("root", *prefixes_by_user):
        call("role/add", name=name)
        call("user/add", name=name, password="pw")
        call("user/grant", user=name, role=name)
    for name, keys in prefixes_by_user.items():
        permission = {"key": prefix(keys).first, "range_end": prefix(keys).end}
        call("role/grant", name=name, perm=permission)
    call("enable")


def store_old_bytes(member, key, value):
    """Write a v2 key that need not be UTF-8, as only old data can have."""
    path = key.decode(errors="surrogateescape")
    body = encode_command(Command(Op.SET, path, value))
    member.result_of(member._host.parts.proposer.write("v2", body, 0, None))


class FileTransfers:
    """
    Runs commands against a member.

    :ivar sent: the requests that the commands have sent.
    :ivar on_request: called with each of these before it is sent.
    """

    def __init__(self):
        self.member = InMemoryMember()
        self.result_of = self.member.result_of
        self.v2, self.v3 = self.member.client(), self.member.v3_client()
        self.limits = LIMITS
        self.auth = None
        self.sent = []
        self.on_request = lambda _: None

    def connect_end(self, context, _request_seconds=0):
        def observe(_, request):
            self.sent.append(request)
            self.on_request(request)

        options = {"observe": observe, "limits": self.limits, "auth": self.auth}
        v2, v3 = self.member.client(**options), self.member.v3_client(**options)
        clients = ClusterClients("cluster", v2, v3, len, 5)
        return ClusterEnd(context.cluster, clients, 4)

    def run(self, line, stdin=b"", other_api=None):
        """:param other_api: the response to the count of keys in the other API."""
        context = make_context(line, stdin=stdin)
        if {"export", "render"} & {*shlex.split(line)}:
            context.transport.send = lambda *_: EndpointResponse(
                "", 200, {}, json.dumps(other_api or {}).encode()
            )
        with context.closing:
            return run_command(context)

    def put(self, key, value=None, ttl=None):
        """Create a v2 key, or a directory if there is no value."""
        if value is None:
            self.result_of(self.v2.mkdir(key, ttl=ttl))
        else:
            self.result_of(self.v2.set(key, value, ttl=ttl))

    def put_v3(self, values):
        """Write v3 keys at one revision, and return it."""
        puts = [Put(key, value) for key, value in values.items()]
        return self.result_of(self.v3.txn(then=puts)).revision

    def v3_values(self):
        return {kv.key: kv.value for kv in self.result_of(self.v3.range(prefix("")))}

    def revision(self):
        return self.result_of(self.v3.range("/")).revision

    def node(self, key):
        try:
            return self.result_of(self.v2.get(key)).node
        except KeyNotFound:
            return None

    def tree(self):
        """Return each v2 key's value, and whether it expires."""
        nodes = self.result_of(self.v2.ls(recursive=True))
        return {node.key: (node.value, node.ttl is not None) for node in nodes}
