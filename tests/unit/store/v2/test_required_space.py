"""How much free disk space each v2 command and auth request needs."""

from typing import get_args

import pytest

from kvd.store.state_machine import RequiredSpace
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.auth_codec import (
    AuthRequest,
    Change,
    RemoveRole,
    RemoveUser,
    SetAuthEnabled,
    encode_auth_request,
)
from kvd.store.v2.commands import Command, Op, V2Identity, encode_command
from kvd.store.v2.machine import V2

FULL, CLEANUP = RequiredSpace.FULL, RequiredSpace.CLEANUP

# A new request type fails its test until it is added to these tables.
BY_OP = {
    Op.SET: FULL,
    Op.CREATE: FULL,
    Op.CREATE_IN_ORDER: FULL,
    Op.UPDATE: FULL,
    Op.COMPARE_AND_SWAP: FULL,
    Op.IMPORT: FULL,
    Op.DELETE: CLEANUP,
    Op.COMPARE_AND_DELETE: CLEANUP,
    Op.SYNC: CLEANUP,
}
BY_CHANGE = {
    PutUser: (PutUser("ann", "hash"), FULL),
    PutRole: (PutRole("ann"), FULL),
    RemoveUser: (RemoveUser("ann"), CLEANUP),
    RemoveRole: (RemoveRole("ann"), CLEANUP),
    SetAuthEnabled: (SetAuthEnabled(False), CLEANUP),
}


def space_for(op, value="", **fields):
    return V2().required_space(encode_command(Command(op, "/a", value, **fields)))


@pytest.mark.parametrize("op", Op)
def test_v2_command_needs_the_whole_reserve_unless_it_removes_keys(op):
    assert space_for(op, "1", prev_value="0") is BY_OP[op]


def test_ttl_refresh_needs_half_of_the_reserve():
    assert space_for(Op.UPDATE, refresh=True) is CLEANUP


@pytest.mark.parametrize("op", [Op.CREATE, Op.CREATE_IN_ORDER])
def test_refresh_that_creates_a_key_needs_the_full_reserve(op):
    assert space_for(op, refresh=True) is FULL


def test_compare_and_swap_to_the_same_value_counts_as_a_ttl_refresh_on_a_low_disk():
    """Clients that predate ``refresh=true`` renew their locks this way."""
    assert space_for(Op.COMPARE_AND_SWAP, "me", prev_value="me") is CLEANUP
    assert space_for(Op.COMPARE_AND_SWAP, "me", prev_value="you") is FULL
    assert space_for(Op.COMPARE_AND_SWAP, "", prev_index=7) is FULL


@pytest.mark.parametrize("kind", get_args(Change.__value__))
def test_auth_request_needs_the_whole_reserve_only_if_it_stores_an_account(kind):
    change, expected = BY_CHANGE[kind]
    body = encode_auth_request(AuthRequest(V2Identity("root", 1), change))
    assert AuthStore().required_space(body) is expected


def test_malformed_v2_requests_need_the_whole_reserve():
    assert V2().required_space(b"") is FULL
    assert AuthStore().required_space(b"{}") is FULL
