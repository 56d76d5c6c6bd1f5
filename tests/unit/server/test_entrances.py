"""Every entrance treats the same host, origin and credentials in the same way."""

import json
from base64 import b64encode
from urllib.parse import unquote

import attrs
import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.web.client import readBody
from twisted.web.server import Request, Site
from wsproto import events
from wsproto.connection import CLIENT, Connection

from kvd.embedding.inprocess import ENDPOINT, InProcess
from kvd.embedding.mounted import MemberResource
from kvd.net.http.exchange import ClientIdentity
from kvd.store.mvcc.accounts import V3Identity
from kvd.store.protobuf import messages as pb
from tests.support.client_port import Client
from tests.unit.embedding.mounted_helpers import Transport
from tests.unit.frontend.admission.member import Member
from tests.unit.frontend.grpc.calls import framed
from tests.unit.frontend.v3.gateway.websocket_helpers import HANDSHAKE
from tests.unit.net.http2.client import Http2Client

pytestmark = pytest.mark.source_only("patches compiled code")

NAMED = "https://console.example"
BODY = json.dumps({"key": b64encode(b"a").decode()})
RPCS = {"range": pb.RangeRequest(key=b"a"), "put": pb.PutRequest(key=b"a")}
OK, HOST, ORIGIN = "ok", "host-whitelist", "cross-origin"
EMPTY, INVALID, DENIED = "user name is empty", "invalid auth token", "permission denied"
ROOT, ANN = {"authorization": "<root>"}, {"authorization": "<ann>"}
FOREIGN = {"origin": "http://evil", "user-agent": "Mozilla/5.0"}
SECURE_PAGE = FOREIGN | {"origin": "https://evil", "sec-fetch-site": "same-origin"}


@attrs.frozen
class Case:
    """
    A request, and its outcome.

    :ivar name: the name in the client's certificate, or that the host gives it.
    :ivar unlike: the entrances that have another outcome on purpose.
    """

    outcome: str
    fields: dict[str, str] = attrs.Factory(dict)
    host: str = "kvd"
    rpc: str = "put"
    name: str | None = None
    is_tls: bool = False
    unlike: dict[str, str] = attrs.Factory(dict)


IN_PROCESS = {"in_process": OK}
CASES = {
    "token": Case(OK, ROOT),
    "token without permission": Case(DENIED, ANN),
    "no credential": Case(EMPTY),
    "certificate": Case(OK, name="root"),
    "certificate of an unknown user": Case(DENIED, name="balancer"),
    "certificate without a name": Case(EMPTY, name="", unlike={"grpc": DENIED}),
    "token before certificate": Case(DENIED, ANN, name="root"),
    "wrong token before certificate": Case(
        INVALID, {"authorization": "x"}, name="root"
    ),
    "declared password before certificate": Case(
        EMPTY, {"grpc-metadata-has-password": "true"}, name="root"
    ),
    "unlisted host": Case(HOST, ROOT, host="evil", unlike=IN_PROCESS | {"grpc": OK}),
    "unlisted host over TLS": Case(OK, ROOT, host="evil", is_tls=True),
    "rebound page": Case(HOST, ROOT | FOREIGN, host="evil", unlike=IN_PROCESS),
    "rebound page through a balancer with TLS": Case(
        HOST, ROOT | FOREIGN, host="evil", is_tls=True, unlike=IN_PROCESS
    ),
    "HTTPS page at an unlisted host": Case(
        OK, ROOT | SECURE_PAGE, host="evil", is_tls=True
    ),
    "own page": Case(OK, FOREIGN | {"origin": "http://kvd"}, name="root"),
    "named page": Case(OK, FOREIGN | {"origin": NAMED}, name="root"),
    "foreign page writes": Case(ORIGIN, ROOT | FOREIGN),
    "foreign page reads with a token": Case(OK, ROOT | FOREIGN, rpc="range"),
    "foreign page reads with a cookie": Case(
        ORIGIN, ROOT | FOREIGN | {"cookie": "a=b"}, rpc="range"
    ),
    "foreign page reads with a certificate": Case(
        ORIGIN, FOREIGN, rpc="range", name="root"
    ),
}


class Entrances:
    """A member with authentication. Each entrance returns the text of its response."""

    def __init__(self) -> None:
        self.member = member = Member(host_whitelist=("kvd",), cors=("*", NAMED))
        options = pb.UserAddOptions(no_password=True)
        member.call("UserAdd", pb.AuthUserAddRequest(name="ann", options=options))
        self.tokens = {"<root>": member.enable_auth()}
        ann = V3Identity("ann", member.v3.accounts.revision)
        token = Deferred.fromCoroutine(member.components.v3_api.tokens.issue(ann))
        member.settle()
        self.tokens["<ann>"] = token.result

    def _fields(self, case: Case) -> dict[str, str]:
        return {name: self.tokens.get(text, text) for name, text in case.fields.items()}

    def _request(self, case: Case, method: str, more: dict, body: str) -> bytes:
        fields = more | {"Host": case.host} | self._fields(case)
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        return f"{method} /v3/kv/{case.rpc} HTTP/1.1\r\n{lines}\r\n{body}".encode()

    def _post(self, case: Case) -> bytes:
        return self._request(case, "POST", {"Content-Length": len(BODY)}, BODY)

    def _stream(self, case: Case, path: str, fields: dict, body: bytes):
        client = Http2Client(self.member)
        head = {":method": "POST", ":scheme": "http", ":path": path}
        stream = client.begin([*(head | {":authority": case.host} | fields).items()])
        client.send(stream, body, last=True)
        client.settle()
        return client.responses[stream]

    def http1(self, case: Case) -> bytes:
        client = Client(self.member).send(self._post(case))
        self.member.settle()
        return client.output

    def http2(self, case: Case) -> bytes:
        path = f"/v3/kv/{case.rpc}"
        return self._stream(case, path, self._fields(case), BODY.encode()).body

    def grpc(self, case: Case) -> bytes:
        fields = {"content-type": "application/grpc"} | {
            name.removeprefix("grpc-metadata-"): value
            for name, value in self._fields(case).items()
        }
        path = f"/etcdserverpb.KV/{case.rpc.title()}"
        body = framed(RPCS[case.rpc].SerializeToString())
        response = self._stream(case, path, fields, body)
        status = response.head | response.trailers
        if status["grpc-status"] == "0":
            return b"revision"
        return unquote(status["grpc-message"]).encode()

    def websocket(self, case: Case) -> bytes:
        client = Client(self.member).send(self._request(case, "GET", HANDSHAKE, ""))
        if client.wire.written.startswith(b"HTTP/1.1 101"):
            client.send(Connection(CLIENT).send(events.TextMessage(BODY)))
        self.member.settle()
        return client.output

    def mounted(self, case: Case) -> bytes:
        resource = MemberResource(self.member.service.calls, client_cert_auth=True)
        address = IPv4Address("TCP", "10.9.8.7", 6)
        channel = Site(resource, reactor=Clock()).buildProtocol(address)
        channel.makeConnection(transport := Transport())
        channel.dataReceived(self._post(case))
        self.member.settle()
        return transport.value()

    def in_process(self, case: Case) -> bytes:
        calls, clock = self.member.service.calls, self.member.clock
        response = InProcess(calls, clock=clock, user=case.name or None).request(
            "POST",
            f"{ENDPOINT}/v3/kv/{case.rpc}",
            headers={"Host": case.host} | self._fields(case),
            data=BODY.encode(),
        )
        response.addCallback(readBody)
        self.member.settle()
        return response.result


@pytest.fixture(scope="module")
def entrances():
    entrances = Entrances()
    yield entrances
    for connection in list(entrances.member.site.connections):
        connection.connectionLost()
    entrances.member.harness.stop()


@pytest.mark.parametrize(
    "entrance", ["http1", "http2", "grpc", "websocket", "mounted", "in_process"]
)
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_entrance_screens_host_origin_and_credentials(
    entrances, entrance, case, monkeypatch
):
    names = () if case.name is None else (case.name,)
    login = "certificate" if names else ""
    monkeypatch.setattr(
        entrances.member.site,
        "add_certificate_names",
        lambda client, _: ClientIdentity(client.address, names, login=login),
    )
    monkeypatch.setattr("kvd.embedding.mounted.peer_names", lambda _: names)
    monkeypatch.setattr("kvd.net.http.channel.is_secure", lambda _: case.is_tls)
    monkeypatch.setattr(Request, "isSecure", lambda _: case.is_tls)
    text = getattr(entrances, entrance)(case).decode("latin-1")
    found = [error for error in (HOST, ORIGIN, EMPTY, INVALID, DENIED) if error in text]
    outcomes = found + [OK] * ("revision" in text)
    assert outcomes == [case.unlike.get(entrance, case.outcome)], text
