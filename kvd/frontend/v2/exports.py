"""``/v2/export``, a kvd extension that reads a directory with its hidden keys."""

from collections.abc import Awaitable, Callable
from typing import Final

from kvd.errors import RequestError, Unavailable
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.v2.key_params import read_params
from kvd.frontend.v2.key_responses import (
    KeyResponses,
    error_headers,
    unavailable_response,
)
from kvd.net.http.common_responses import json_error
from kvd.net.http.exchange import AnyResponse, Request, Response

PREFIX: Final = "/v2/export"


class ExportApi:
    """
    Serves ``/v2/export`` (``docs/design/import.rst``).

    Applications rely on the names of hidden keys being unlisted, so only those who may
    take a backup, which has the same keys, may list them.

    :param is_from_root: returns whether a request may take a backup.
    """

    def __init__(
        self, member: MemberContext, is_from_root: Callable[[Request], Awaitable[bool]]
    ) -> None:
        self._member = member
        self._is_from_root = is_from_root
        self._cluster_id = f"{member.node.cluster_id:x}"
        self._responses = KeyResponses(member, member.admission.scheduler)

    async def handle(self, request: Request) -> AnyResponse:
        """Serve a linearizable read of a path below :data:`PREFIX`."""
        path = request.path.removeprefix(PREFIX).removesuffix("/") or "/"
        try:
            await self._member.node.read_index()
            if not await self._is_from_root(request):
                return json_error(401, "listing hidden keys needs the root role")
            recursive = read_params(request).recursive
            event = self._member.v2.get(
                path, recursive=recursive, sorted=False, with_hidden=True
            )
        except Unavailable as error:
            return unavailable_response(error, self._cluster_id)
        except RequestError as error:
            response = self._responses.build_error_response(error)
        else:
            headers = error_headers(event.etcd_index, self._cluster_id)
            response = self._responses.build_event_response(200, headers, event)
        return response if isinstance(response, Response) else await response
