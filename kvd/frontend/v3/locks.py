"""The Lock service: one client at a time holds a lock with a name."""

from __future__ import annotations

from typing import Final

from kvd.frontend.v3.calls import Caller, Encoded
from kvd.frontend.v3.service_client import ServiceClient
from kvd.frontend.v3.wait_queue import WaitingLine
from kvd.store.mvcc import messages as pb


class Locks:
    """Answers the calls of the Lock service."""

    def __init__(self, client: ServiceClient) -> None:
        self._client: Final = client

    async def lock(self, caller: Caller, request: pb.LockRequest) -> Encoded:
        """Answer once the client owns the lock."""
        line = WaitingLine(self._client, caller, request.name)
        place = await line.join(lease=request.lease, value=b"")
        header = await line.wait(place)
        return pb.LockResponse(header=header, key=place.key).SerializeToString()

    async def unlock(self, caller: Caller, request: pb.UnlockRequest) -> Encoded:
        deletion = pb.DeleteRangeRequest(key=request.key)
        deleted = await self._client.delete(caller, deletion)
        return pb.UnlockResponse(header=deleted.header).SerializeToString()
