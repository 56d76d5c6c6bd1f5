"""What a restored v3 store must not inherit from the lost cluster."""

import pytest

from kvd.store.mvcc.accounts import Accounts, V3Identity
from kvd.store.protobuf import messages as pb
from tests.unit.store.mvcc.conftest import Subject

NOW = 1_800_000_000 * 10**9


def restored_accounts(*times_ns):
    accounts = Accounts()
    accounts.apply_change("user_add", pb.AuthUserAddRequest(name="ann"))
    for time_ns in times_ns:
        accounts.revoke_all_credentials(time_ns)
    return accounts


@pytest.mark.parametrize(
    ("lost", "restored"),
    [([], [NOW]), ([], [10**8]), ([NOW], [NOW + 10**9]), ([NOW], [NOW, NOW - 10**12])],
    ids=["first", "unset clock", "same backup twice", "clock set back"],
)
def test_restore_revokes_tokens_of_the_lost_history(lost, restored):
    token = V3Identity("ann", restored_accounts(*lost).revision + 500)
    accounts = restored_accounts(*restored)
    assert not accounts.is_credential_valid(token)
    assert accounts.is_credential_valid(V3Identity("ann", accounts.revision))


def test_clearing_the_alarms_of_lost_members_allows_writes_again():
    subject = Subject()
    subject.submit(alarm=pb.AlarmRequest(action=1, memberID=7, alarm=1))
    subject.v3.alarms.keep_only({7})
    assert list(subject.v3.alarms) == [(7, 1)]
    subject.v3.alarms.keep_only({8})
    assert subject.put(b"a").revision == 2
