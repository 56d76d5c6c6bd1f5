"""An embedded member for tests."""

from kvd.client.v2 import Client
from kvd.embedding import InProcess
from kvd.embedding.inprocess import ENDPOINT
from kvd.store.v2.accounts import PutUser
from kvd.store.v2.auth_codec import SetAuthEnabled
from tests.support.client_port import Port
from tests.unit.client.cluster import result
from tests.unit.frontend.v2.accounts import HASH, apply_auth_change


class EmbeddedMember:
    """An in-process member, and a factory for its clients."""

    def __init__(self, *, is_open=True, **options):
        self.port = Port(is_open=is_open, **options)
        self.member = self.port.member
        self.clock = self.port.clock
        self.site = self.port.site

    def http(self, calls=None, **options):
        return InProcess(calls or self.site, clock=self.clock, **options)

    def client(self, *, calls=None, user="root", **options):
        http = self.http(calls, user=user)
        return Client(self.clock, [ENDPOINT], http=http, **options)

    def settle(self, *deferreds):
        for _ in range(20):
            self.clock.advance(0)
            self.port.settle()
        results = [result(deferred) for deferred in deferreds]
        return results[0] if len(results) == 1 else results

    def users(self, *names):
        """
        Enable authentication with root and these users, all with the password "pw".

        The named users have no permissions.
        """
        for name in ("root", *names):
            apply_auth_change(self.port, PutUser(name, HASH))
        apply_auth_change(self.port, SetAuthEnabled(on=True))
