"""A v2 write that loses its response is not resent, and reports an unknown outcome."""

import pytest

from kvd.client import OutcomeUnknown
from kvd.testing import InMemoryMember

WRITES = {
    "set": lambda client: client.set("/key", "new"),
    "create": lambda client: client.create("/new", "new"),
    "update": lambda client: client.update("/key", "new"),
    "refresh": lambda client: client.refresh("/key", ttl=600),
    "delete": lambda client: client.delete("/key"),
    "compare_and_swap": lambda client: client.compare_and_swap(
        "/key", "new", prev_value="old"
    ),
    "compare_and_delete": lambda client: client.compare_and_delete(
        "/key", prev_value="old"
    ),
    "create_in_order": lambda client: client.create_in_order("/dir", "new"),
    "mkdir": lambda client: client.mkdir("/new"),
    "set_dir": lambda client: client.set_dir("/new"),
    "update_dir": lambda client: client.update_dir("/dir", ttl=600),
    "rmdir": lambda client: client.rmdir("/dir"),
}


@pytest.mark.parametrize("method", WRITES)
def test_v2_write_that_loses_its_response_is_applied_once(method):
    with InMemoryMember() as member:
        client = member.client()
        member.result_of(client.mkdir("/dir"))
        before = member.result_of(client.set("/key", "old")).node.modified_index
        member.lose_next_response()
        with pytest.raises(OutcomeUnknown):
            member.result_of(WRITES[method](client))
        after = member.result_of(client.set("/probe", "")).node.modified_index
        assert after == before + 2
