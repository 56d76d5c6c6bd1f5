"""A host's guard and the member see the same path, in both kinds of resource."""

from types import SimpleNamespace

import pytest
from klein import Klein
from twisted.internet.defer import succeed
from twisted.internet.task import Clock
from twisted.web.pages import forbidden
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvd.embedding import remote_resource
from kvd.embedding.mounted import MemberResource
from tests.unit.embedding.mounted_helpers import MountedMember, Transport, _request


def klein_host(mount):
    def make(kvd):
        app = Klein()
        app.route(mount, branch=True, endpoint="kvd")(lambda *_, **__: kvd)
        guard = app.route(f"{mount}v2/keys/private/", branch=True, endpoint="guard")
        guard(lambda *_, **__: forbidden())
        return app.resource()

    return make


class SegmentGuard(Resource):
    """Mounts the member at any first segment, and guards by the following ones."""

    def __init__(self, kvd):
        super().__init__()
        self._kvd = kvd

    def getChild(self, path, request):
        is_private = request.postpath[:3] == [b"v2", b"keys", b"private"]
        return forbidden() if is_private else self._kvd


@pytest.fixture(params=["embedded", "remote"])
def put(request):
    """Return a function that writes through a host, and returns the status."""
    member, relays = MountedMember(), []

    def connect(factory):
        relays.append(factory.buildProtocol(None))
        relays[-1].makeConnection(Transport())
        return succeed(relays[-1])

    if request.param == "remote":
        kvd = remote_resource(Clock(), SimpleNamespace(connect=connect))
    else:
        kvd = MemberResource(member.site)

    def put(host, target):
        member.web = Site(host(kvd), reactor=Clock())
        channel, client = member.connect()
        separator = "&" if "?" in target else "?"
        channel.dataReceived(_request("", "PUT", f"{target}{separator}value=%2F"))
        member.port.settle()
        if relays:
            relay = relays.pop()
            relay.dataReceived(member.port.fetch(relay.transport.value())[0])
        return int(client.value().split()[1])

    return put


@pytest.mark.parametrize(
    ("host", "mount", "target"),
    [
        (klein_host("/kvd/"), "/kvd", "/kvd%2Fx/v2/keys/private/a"),
        (klein_host("/kvd/"), "/kvd", "/kvd%2fx/v2/keys/private/a"),
        (klein_host("/a/kvd/"), "/a/kvd", "/a%2Fkvd/x/v2/keys/private/a"),
        (klein_host("/<tenant>/"), "/kvd", "//v2/keys/private/a"),
        (klein_host("/"), "", "xx/v2/keys/private/a"),
        (SegmentGuard, "/kvd", "/kvd/v2%2Fkeys/private/a"),
        (SegmentGuard, "/kvd", "/kvd/v2/keys%2Fprivate/a"),
        (SegmentGuard, "/kvd", "/kvd/v2/keys%2fprivate/a"),
    ],
)
def test_ambiguous_path_cannot_pass_the_hosts_guard(put, host, mount, target):
    assert put(host, f"{mount}/v2/keys/open%2Fa") == 201
    assert put(host, f"{mount}/v2/keys/private/a") == 403
    assert put(host, target) == 400


@pytest.mark.parametrize(
    "key", ["private%2Fa", "%70rivate/a", "%2Fprivate/a", "x/%2e%2e/private/a"]
)
def test_encoded_key_cannot_pass_a_klein_guard(put, key):
    assert put(klein_host("/kvd/"), f"/kvd/v2/keys/{key}") in {301, 403}


def test_path_that_the_host_has_rewritten_is_not_served_as_it_was_sent(put):
    class Confining(SegmentGuard):
        def getChild(self, path, request):
            request.postpath[2] = b"open"
            return super().getChild(path, request)

    assert put(Confining, "/kvd/v2/keys/open/a") == 201
    assert put(Confining, "/kvd/v2/keys/private/a") == 400


def test_slashes_in_the_query_do_not_move_the_mount_point(put):
    assert put(SegmentGuard, "/kvd/v2/keys/open/a?note=/b/c") == 201
