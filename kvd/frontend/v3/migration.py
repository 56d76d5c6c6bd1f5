"""The Migration service, a kvd extension (``docs/design/import.rst``)."""

import attrs

from kvd.frontend.v3.calls import Caller, Encoded
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.coroutine_calls import serve_write
from kvd.frontend.v3.quota_costs import put_list_cost
from kvd.store.mvcc.importing import KEYS_MAX, check_import
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb


@attrs.frozen
class MigrationService:
    """Serves requests that import keys from etcd. Only the root user may make them."""

    _context: ServiceContext

    async def import_keys(
        self, caller: Caller, request: pb.ImportKeysRequest
    ) -> Encoded:
        """
        Store keys with their revisions, and discard the store's history.

        :raises RequestRejected: the request is invalid or exceeds the quota.
        """
        kvs = request.kvs[: KEYS_MAX + 1]
        rejection = check_import(kvs)
        if rejection is not None:
            raise RequestRejected(rejection)
        cost = put_list_cost([(kv.key, kv.value, kv.lease) for kv in kvs])
        return await serve_write(self._context, caller, request, cost)
