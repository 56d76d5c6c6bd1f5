"""
Hints for a user who looks for a v3 key through the v2 API, or the reverse.

The two APIs have separate keyspaces.
"""

import shlex

from kvd.base.utf8 import to_bytes
from kvd.cli.kvctl.apis.gateway import BlockingGatewayClient, prefix_range_end
from kvd.cli.kvctl.apis.v2_keys import key_request_path, parse_response, walk
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.connection.documents import parse_object
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.connection.transport import ClientRequest
from kvd.cli.kvctl.errors import ClusterError, CommandError, KeysApiError


def missing_key_hint(context: Context, cluster: Cluster, key: str) -> str:
    """
    Say how to read a missing key or directory if the other API has it, or return "".

    This costs two requests. Scripts therefore get the hint only if they rely on the
    default API version, and send no password.
    """
    may_be_outdated = context.uses_default_api and not cluster.transport.auth
    is_wanted = may_be_outdated or context.streams.err.isatty()
    if not (is_wanted and _shares_permissions(context, cluster, key)):
        return ""
    if not _count_keys(context, cluster, key):
        return ""
    api = _other_api_version(context)
    if not key.isprintable():
        # A terminal would show the key escaped, and so a command for another key.
        return f"this key exists in the v{api} API: use kvctl --api {api}"
    arguments = ["--", key] if key.startswith("-") else [key]
    command = shlex.join([context.path[-1] if api == "2" else "get", *arguments])
    return f"this key exists in the v{api} API: kvctl --api {api} {command}"


def warn_about_unexported_keys(context: Context, cluster: Cluster, prefix: str) -> None:
    """Warn that an export of v2 keys omits existing v3 keys, or the reverse."""
    if count := _count_keys(context, cluster, prefix.rstrip("/"), below=True):
        api = _other_api_version(context)
        context.warn(
            f"kvctl: {count} keys of the v{api} API were not exported; use kvctl "
            f"--api {api} export for those"
        )


def has_v2_keys(context: Context, cluster: Cluster, prefix: str) -> bool:
    """Return whether a v3 command's prefix is a v2 directory with keys, if known."""
    if _other_api_version(context) != "2":
        return False
    is_readable = _shares_permissions(context, cluster, prefix)
    return is_readable and _count_keys(context, cluster, prefix.rstrip("/")) > 0


def _shares_permissions(context: Context, cluster: Cluster, key: str) -> bool:
    """
    Return whether a user who may read a key in one API may read it in the other.

    A denied request would appear in the server log, like an attempted intrusion.
    """
    # The path of a v2 key has a leading slash. In the other direction, the prefix /d/
    # permits a look at the missing v2 directory /d, but not at the v3 key /d.
    is_same_grant = _other_api_version(context) == "2" and key.startswith("/")
    has_credentials = cluster.transport.auth or context.string_flag("cert-file")
    if has_credentials and not is_same_grant:
        return False
    try:
        response = cluster.send(ClientRequest("GET", "/v2/auth/enable", anonymous=True))
        return parse_object(response.body).get("enabled") is False
    except ClusterError:
        return False


def _other_api_version(context: Context) -> str:
    return "2" if context.string_flag("api") == "3" else "3"


def _count_keys(
    context: Context, cluster: Cluster, key: str, *, below: bool = False
) -> int:
    """
    Count matching keys in the API (v2 or v3) that is not selected. Return 0 on error.

    :param below: True to also count the keys under ``key``.
    """
    try:
        if _other_api_version(context) == "2":
            query = {"recursive": str(below).lower(), "quorum": "false"}
            request = ClientRequest("GET", key_request_path(key, query))
            node = parse_response(cluster.send(request)).node
            if not below:
                return int(bool(node.key or node.nodes))
            return sum(not item.is_dir for item in (node, *walk(node)))
        name = to_bytes(key)
        end = prefix_range_end(name) if below else b""
        message = {"key": name or b"\0", "range_end": end, "count_only": True}
        found = BlockingGatewayClient(cluster, None).call(
            "kv/range", message, reads=True
        )
        return int(found.get("count", 0))
    except ClusterError, CommandError, KeysApiError:
        return 0
