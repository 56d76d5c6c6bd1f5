"""The v3 Lock service, which provides named distributed locks."""

from contextlib import closing
from typing import Final

from kvd.frontend.v3.calls import Caller, Encoded
from kvd.frontend.v3.concurrency.service_client import ServiceClient
from kvd.frontend.v3.concurrency.wait_queue import WaitQueue
from kvd.store.protobuf import messages as pb


class Locks:
    """Implements the v3 Lock service."""

    def __init__(self, client: ServiceClient) -> None:
        self._client: Final = client

    async def lock(self, caller: Caller, request: pb.LockRequest) -> Encoded:
        """Wait for a lock, and respond once the client holds it."""
        return await self._client.run(request, self._lock(caller, request))

    async def _lock(self, caller: Caller, request: pb.LockRequest) -> Encoded:
        with closing(WaitQueue(self._client, caller, request.name)) as queue:
            entry = await queue.join(lease=request.lease, value=b"")
            header = await queue.wait(entry)
        return pb.LockResponse(header=header, key=entry.key).SerializeToString()

    async def unlock(self, caller: Caller, request: pb.UnlockRequest) -> Encoded:
        deletion = pb.DeleteRangeRequest(key=request.key)
        deleted = await self._client.delete(caller, deletion)
        return pb.UnlockResponse(header=deleted.header).SerializeToString()
