"""The web UI's ``me`` endpoint, which describes the signed-in user and this member."""

from __future__ import annotations

from kvd.base.process.logs import version_string
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.ui.endpoints import EndpointResult, Query
from kvd.frontend.ui.viewer import Viewer
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.v2.tree import Directory


def describe_current_user(member: MemberContext, query: Query) -> EndpointResult:
    """Return the web UI user's identity and permissions, and details of this member."""
    viewer = query.viewer
    permissions = viewer.permissions
    config, client = member.config, query.request.client
    is_forwarded = bool(query.request.headers.get(b"x-forwarded-for"))
    return {
        "member": config.name,
        "member_id": f"{member.node.member_id:x}",
        "cluster_id": f"{member.node.cluster_id:x}",
        "title": config.ui_title,
        "ui": config.ui,
        "user": viewer.user,
        "by": viewer.auth_method,
        # "through" is the address of the reverse proxy, if there is one.
        "through": client.address if is_forwarded else None,
        "authentication": member.auth.enabled or member.v3.accounts.enabled,
        "root": viewer.is_root,
        "read": permissions.read,
        "writes": viewer.may_write,
        "index": member.v2.index,
        "revision": member.v3.revision,
        "version": version_string(),
        "etcd_version": member.config.reported_etcd_version,
        "roots": _visible_apis(member, viewer),
        "home": _default_api_to_show(member, viewer),
        "hidden": _hidden_v3_keys_notice(member, viewer),
        # The browser compares the member's time with its own, to correct for clock
        # skew.
        "time": member.now_ms,
    }


def _visible_apis(member: MemberContext, viewer: Viewer) -> list[str]:
    if not member.config.enable_v2:
        return ["v3"]
    return ["v2"] if viewer.readable_v3_keys is None else ["v2", "v3"]


def _default_api_to_show(member: MemberContext, viewer: Viewer) -> str:
    """
    Return the API, ``v2`` or ``v3``, whose keys the web UI shows when it opens.

    That is the API in which the user has readable keys, or v3 if both have some.
    """
    if not member.config.enable_v2:
        return "v3"
    top = member.v2.find("/")
    has_v2 = viewer.permissions.read and isinstance(top, Directory) and len(top)
    v3_keys = viewer.readable_v3_keys
    if v3_keys is None:
        # Default to the v3 view, which prompts an anonymous user to sign in, unless
        # that user can read some v2 keys.
        must_sign_in = not viewer.user and member.v3.accounts.enabled
        return "v3" if must_sign_in and not has_v2 else "v2"
    is_v2_user = viewer.user and not viewer.user_of_v3
    has_v3 = viewer.user_of_v3 or v3_keys.count(EVERYTHING)
    return "v2" if has_v2 and (is_v2_user or not has_v3) else "v3"


def _hidden_v3_keys_notice(member: MemberContext, viewer: Viewer) -> str:
    """Return a notice that explains why v3 keys are hidden, or an empty string."""
    if viewer.readable_v3_keys is not None or not member.v3.count(EVERYTHING):
        return ""
    if not member.v3.accounts.enabled:
        why = "only the v2 root user can see them until v3 authentication is enabled"
    elif viewer.user_of_v3:
        why = f"{viewer.user_of_v3} does not have permission to read them"
    else:
        why = "sign in as a v3 user to see them"
    return f"There are also v3 keys: {why}."
