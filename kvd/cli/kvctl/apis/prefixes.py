"""The rules for prefixes that ``apply``, ``render`` and ``exec`` share."""

from typing import Final

from kvd.cli.kvctl.apis.other_api import has_v2_keys
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.errors import V3_BAD_ARGUMENTS, CommandError

KEYS_MAX: Final = 10_000
"""How many keys ``render`` and ``exec`` read."""


def with_final_slash(prefix: str) -> str:
    """
    Complete a prefix such as ``/app``, which would also select ``/app-dev``.

    :raises CommandError: if it is empty, as an unset variable would be.
    """
    if not prefix:
        raise CommandError("the prefix is empty", V3_BAD_ARGUMENTS)
    return prefix.removesuffix("/") + "/"


def read_prefix_flags(context: Context) -> list[str]:
    """Return the prefixes in order. One that is repeated counts where it is last."""
    given = [with_final_slash(it) for it in context.repeated_flag("prefix")]
    if not given:
        raise CommandError("name the keys to read with --prefix", V3_BAD_ARGUMENTS)
    return [*dict.fromkeys(reversed(given))][::-1]


def check_key_count(count: int) -> None:
    """:raises CommandError: if the prefixes have too many keys."""
    if count > KEYS_MAX:
        raise CommandError(f"the prefixes have more than {KEYS_MAX} keys")


def empty_prefix_error(
    context: Context, cluster: Cluster, prefix: str, advice: str = ""
) -> CommandError:
    """Return the error for a prefix that has no v3 keys."""
    if has_v2_keys(context, cluster, prefix):
        return CommandError(
            f"{prefix} has only v2 keys, and {context.path[-1]} reads v3 keys; "
            "kvctl move --v2-to-v3 converts them"
        )
    return CommandError(f"{prefix} has no keys; --allow-empty accepts that{advice}")
