"""Clients recognize the errors that members send."""

from kvd.frontend.v3.auth.v2_auth_guard import V2_ROOT_REQUIRED
from kvd.net.client_protocol import ErrorKind, error_kinds
from kvd.store.mvcc import rpc_errors
from kvd.store.v2.auth import INSUFFICIENT


def test_every_error_kind_matches_an_error_of_the_server():
    known = vars(rpc_errors).values()
    errors = [error for error in known if isinstance(error, rpc_errors.Rejection)]
    texts = [error.text for error in (*errors, V2_ROOT_REQUIRED)] + [INSUFFICIENT]
    # The first is only etcd's, and the second is completed with a name.
    others = {ErrorKind.CERTIFICATE_AT_GATEWAY, ErrorKind.V2_ROLE_MISSING}
    assert {kind for text in texts for kind in error_kinds(text)} == {
        *ErrorKind
    } - others
