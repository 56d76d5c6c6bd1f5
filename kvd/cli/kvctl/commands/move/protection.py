"""Stops a migration that would copy protected keys to a cluster that is open."""

from collections.abc import Mapping
from http import HTTPStatus

import attrs

from kvd.cli.kvctl.commands.move.extra_access import find_guest, read_guest
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.clients import ClusterClients
from kvd.cli.kvctl.transfer.hidden_keys import NOT_SERVED, why_unlisted
from kvd.cli.kvctl.transfer.records import MARKER
from kvd.client import KeysError, RequestRejected
from kvd.client.v2 import Unauthorized
from kvd.net.client_protocol import ErrorKind, error_kind


@attrs.frozen
class Protection:
    """
    What keeps anonymous clients away from a cluster's keys.

    :ivar enabled: the API versions whose authentication is enabled.
    :ivar closes_both: True if the authentication of one API also protects the other.
    :ivar uses_certificate: True if the user has passed a client certificate for it.
    """

    enabled: frozenset[str]
    closes_both: bool
    uses_certificate: bool

    def covers(self, api: str) -> bool:
        """Return whether authentication protects the keys of an API."""
        return api in self.enabled or (self.closes_both and bool(self.enabled))


async def read_protection(
    clients: ClusterClients, *, uses_certificate: bool
) -> Protection:
    """Query how a cluster is protected."""
    has_v2_auth, has_v3_auth = await _has_v2_auth(clients), await _has_v3_auth(clients)
    if has_v3_auth is None:
        # Only v2 keys can be migrated, so only the effect on them matters.
        has_v3_auth = not has_v2_auth and await _denies_anonymous_v2_reads(clients)
    states = {"2": has_v2_auth, "3": has_v3_auth}
    enabled = frozenset(api for api, is_enabled in states.items() if is_enabled)
    # Every server that can list hidden keys also closes both APIs.
    closes_both = bool(enabled) and await why_unlisted(clients) != NOT_SERVED
    return Protection(enabled, closes_both, uses_certificate)


async def require_equal_protection(
    before: Protection,
    after: Protection,
    source: ClusterClients,
    target: ClusterClients,
    has_keys: Mapping[str, bool],
) -> None:
    """
    Check that the target is no more open than the source.

    :param has_keys: whether the source has keys, for each API that is migrated.
    :raises CommandError: if it is more open.
    """
    for api, is_used in has_keys.items():
        if not before.covers(api) or (after.enabled and not is_used):
            continue
        if not after.covers(api):
            raise _exposure(
                f"the source's v{api} keys need authentication, but not the target's",
                f"enable v{api} authentication on the target and pass --to-user",
            )
        # The guest of a source with v2 users is copied, and replaces the target's.
        if api == "2" and api in after.enabled - before.enabled:
            await _require_empty_guest(target, "target")
    if not before.uses_certificate or after.uses_certificate:
        return
    used = [api for api, is_used in has_keys.items() if is_used]
    if not (after.enabled and all(map(after.covers, used))):
        raise _exposure(
            "the source gets a client certificate, but the target is open to all",
            "require client certificates on the target and pass --to-cert",
        )
    if "2" in used and "2" in after.enabled:
        # The source's guest is copied, but an existing one never gains access.
        if "2" in before.enabled and await find_guest(target) is None:
            await _require_empty_guest(source, "source")
        else:
            await _require_empty_guest(target, "target")


async def _require_empty_guest(cluster: ClusterClients, side: str) -> None:
    """Check the role ``guest`` that will apply to the v2 keys on the target."""
    guest = await read_guest(cluster)
    if guest.read or guest.write:
        raise _exposure(
            f"the source's v2 keys are protected, but the {side}'s role guest would "
            "admit anonymous clients to the target",
            "revoke the permissions of that role",
        )


def _exposure(problem: str, remedy: str) -> CommandError:
    return CommandError(
        f"move: {problem}, so nothing was written",
        hint=f"{remedy}, or accept this with --allow-open-target",
    )


async def _has_v2_auth(clients: ClusterClients) -> bool:
    try:
        return await clients.send(clients.v2.auth.enabled)
    except RequestRejected as rejection:
        return rejection.status != HTTPStatus.NOT_FOUND


async def _denies_anonymous_v2_reads(clients: ClusterClients) -> bool:
    try:
        await clients.send(clients.v2.with_options(anonymous=True).get, f"/_{MARKER}")
    except KeysError as error:
        return isinstance(error, Unauthorized)
    except RequestRejected as rejection:
        return rejection.status != HTTPStatus.NOT_FOUND
    return False


async def _has_v3_auth(clients: ClusterClients) -> bool | None:
    """Return whether v3 authentication is enabled, or None without a JSON gateway."""
    try:
        return bool((await clients.call("auth/status")).get("enabled"))
    except RequestRejected as rejection:
        if rejection.status != HTTPStatus.NOT_FOUND:
            return True
    # etcd 3.4 has no status call, but the error of a login tells.
    try:
        await clients.call("auth/authenticate", name="", password="")
    except RequestRejected as rejection:
        if rejection.status == HTTPStatus.NOT_FOUND:
            return None
        return error_kind(rejection.message) is not ErrorKind.AUTH_DISABLED
    return True
