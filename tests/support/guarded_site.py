"""
A host application that mounts its member behind several kinds of login.

``/avatar`` and ``/basic`` have a Basic guard, and ``/session`` needs the cookie that
``/login`` sets for anna, or for ``?user=NAME``. Both ``/avatar`` and ``/session`` pass
the user on to the member, and ``/basic`` does not.
``/remote`` is like ``/basic``, but forwards to the member's client port.
"""

import json
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

from klein import Klein
from twisted.cred.checkers import InMemoryUsernamePasswordDatabaseDontUse
from twisted.cred.portal import Portal
from twisted.internet import endpoints, task
from twisted.internet.defer import Deferred
from twisted.web import guard, pages
from twisted.web.resource import IResource
from twisted.web.server import Site

from kvd.api import Config, KvdService
from kvd.embedding import remote_resource, resource
from kvd.testing.servers import HOST, Server, ServerLocation, free_ports

PASSWORDS = {"avatar": "only-the-hosts", "basic": "secret", "remote": "secret"}
"""Anna's password for each guard. The password of all kvd users is ``secret``."""


class GuardedSite(Server):
    """The host's process. ``url`` is the member's own port, which has no guard."""

    def _command(self, file: Path) -> list[str]:
        return [sys.executable, "-P", __file__, str(file), str(self.location.peer_port)]

    def mount(self, name: str) -> str:
        return f"http://{HOST}:{self.location.peer_port}/{name}"


@contextmanager
def guarded_site(directory: Path, **options: object) -> Iterator[GuardedSite]:
    site = GuardedSite(ServerLocation(directory, *free_ports(2)), options)
    urls = {"listen_client_urls": site.url, "advertise_client_urls": site.url}
    site.options = urls | site.options
    site.start()
    try:
        site.wait_ready()
        yield site
    finally:
        site.kill()


def enable_auth(server: Server) -> None:
    """Enable v3 authentication. Anna may use only the keys below ``anna/``."""
    start, end = (b64encode(key).decode() for key in (b"anna/", b"anna0"))
    permission = {"permType": "READWRITE", "key": start, "range_end": end}

    def call(method: str, **message: object) -> None:
        status, _, body = server.fetch(
            f"/v3/auth/{method}", "POST", json.dumps(message)
        )
        assert status == 200, body

    for name in ("root", "anna"):
        call("user/add", name=name, password="secret")
        call("role/add", name=name)
        call("user/grant", user=name, role=name)
    call("role/grant", name="anna", perm=permission)
    call("enable")


def main(reactor, config_file: str, port: str) -> Deferred[None]:
    options = json.loads(Path(config_file).read_text())
    config = Config(data_dir="data", bcrypt_cost=4, **options)
    member, app = KvdService(reactor=reactor, config=config), Klein()
    address = urlsplit(options["listen_client_urls"]).netloc
    endpoint = endpoints.clientFromString(reactor, f"tcp:{address}")
    remote = remote_resource(reactor, endpoint)

    @app.route("/<any(avatar, basic, remote):name>/", branch=True)
    def guarded(_request, name):
        def request_avatar(user, *_):
            avatar = resource(member, user=user if name == "avatar" else None)
            return IResource, remote if name == "remote" else avatar, lambda: None

        users = InMemoryUsernamePasswordDatabaseDontUse(anna=PASSWORDS[name].encode())
        portal = Portal(SimpleNamespace(requestAvatar=request_avatar), [users])
        # A client must find Basic even if it is not the last challenge.
        other = SimpleNamespace(scheme=b"other", getChallenge=lambda _: {"realm": "x"})
        schemes = [guard.BasicCredentialFactory(name.encode()), other]
        return guard.HTTPAuthSessionWrapper(portal, schemes)

    @app.route("/login")
    def login(request):
        (user,) = request.args.get(b"user", [b"anna"])
        request.getSession().user = user.decode()
        return "Welcome"

    @app.route("/session/", branch=True)
    def session(request):
        user = getattr(request.getSession(), "user", None)
        return resource(member, user=user) if user else pages.forbidden()

    reactor.listenTCP(int(port), Site(app.resource()), interface=HOST)
    reactor.callWhenRunning(member.startService)
    return Deferred()


if __name__ == "__main__":
    task.react(main, sys.argv[1:])
