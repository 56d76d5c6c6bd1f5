"""A simulated client that changes v2 users and roles, and toggles authentication."""

from typing import TYPE_CHECKING

from twisted.python.failure import Failure

from kvd.errors import Unavailable
from kvd.store.v2.accounts import GUEST, PutRole, PutUser
from kvd.store.v2.auth_codec import (
    AuthRequest,
    Change,
    RemoveRole,
    RemoveUser,
    SetAuthEnabled,
    encode_auth_request,
)
from kvd.store.v2.commands import Command, Op, V2Identity, encode_command
from kvd.store.v2.permissions import Permissions
from tests.simulator.random_client import RandomClient

if TYPE_CHECKING:
    from tests.simulator.member import CheckedRun

_NAMES = ("ann", "bob")
_DIRECTORY = "/granted"


class AuthClient(RandomClient):
    """
    Proposes random changes to users and roles, and writes as those users.

    It ignores the results, because the check is that all members reach the same state.
    The guest role keeps its permissions, so other clients are unaffected.
    """

    think_seconds = 0.15

    def _send_request(self, run: CheckedRun) -> None:
        random = self._random
        self._count += 1
        by = V2Identity("root", run.auth.index)
        name = random.choice(_NAMES)
        if random.random() < 0.3:
            principal = V2Identity(name, max(0, run.auth.index - random.randrange(2)))
            path = f"{_DIRECTORY}/{random.choice(_NAMES)}"
            command = Command(
                Op.SET,
                path,
                value=f"granted {self._number}.{self._count}",
                by=principal,
            )
            machine, body = "v2", encode_command(command)
        else:
            request = AuthRequest(by, self._random_change(name))
            machine, body = "auth", encode_auth_request(request)
        run.node.propose(machine, body).addErrback(self._ignore_unavailable)

    def _random_change(self, name: str) -> Change:
        random = self._random
        patterns = Permissions((f"{_DIRECTORY}/*",), (f"{_DIRECTORY}/{name}",))
        changes: tuple[Change, ...] = (
            PutUser("root", f"hash {self._count}"),
            PutUser(name, f"hash {self._count}"),
            PutUser(name, grant=(random.choice(_NAMES),)),
            PutUser(name, revoke=(random.choice(_NAMES),)),
            RemoveUser(name),
            PutRole(name, patterns),
            PutRole(name, grant=patterns),
            PutRole(name, revoke=patterns),
            RemoveRole(name),
            PutRole(GUEST, grant=patterns),
            SetAuthEnabled(True),
            SetAuthEnabled(random.random() < 0.5),
        )
        return random.choice(changes)

    def _ignore_unavailable(self, failure: Failure) -> None:
        if not isinstance(failure.value, Unavailable):
            self._cluster.report_problem(failure.value)
