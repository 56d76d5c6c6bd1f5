"""The users and roles of a snapshot can be decoded without its keys."""

import pytest

from kvd.errors import StorageError
from kvd.store.mvcc.snapshot import decode_accounts

from .accounts_helpers import READ, Guarded


@pytest.fixture
def member():
    member = Guarded()
    member.add_role("reader", (b"a", b"", READ))
    member.add_user("ann", "reader")
    member.enable()
    member.put(b"a")
    return member


def test_decoded_accounts_equal_those_of_the_store(member):
    accounts = decode_accounts(member.v3.snapshot().chunks)
    assert accounts.enabled
    assert accounts.checksum == member.v3.accounts.checksum


def test_item_that_is_too_short_is_reported_as_corruption():
    with pytest.raises(StorageError, match="corrupt v3 snapshot"):
        decode_accounts([b"\x08\0\0\0\1x"])
