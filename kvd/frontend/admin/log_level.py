"""``/config/local/log``: changes the log level of a running member."""

from kvd.base.gocompat import json_struct
from kvd.config.values import ETCD_LEVELS
from kvd.frontend.admin.member_context import MemberContext
from kvd.net.http import common_responses
from kvd.net.http.exchange import Request, Response

_BODY: json_struct.Struct = {"Level": str}
_INVALID_BODY = common_responses.json_error(400, "Invalid json body")
_DONE = Response(204, b"", b"", framed=False)
_NOT_IMPLEMENTED = common_responses.json_error(
    501, "The log level is controlled by the application that embeds this member"
)


def put_log_level(member: MemberContext, request: Request) -> Response:
    """Set the log level from a request body like ``{"Level":"DEBUG"}``."""
    if request.form_problem:
        return _INVALID_BODY
    try:
        document, _ = json_struct.parse_with_remainder(request.body)
        shown = json_struct.unmarshal_struct(document, _BODY).get("Level", "")
    except json_struct.BadDocumentError:
        return _INVALID_BODY
    level = ETCD_LEVELS.get(shown.upper())
    if level is None:
        return common_responses.json_error(400, f"Invalid log level {shown}")
    return _DONE if member.diagnostics.set_log_level(level) else _NOT_IMPLEMENTED
