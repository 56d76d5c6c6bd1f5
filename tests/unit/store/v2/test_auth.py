"""The v2 auth state machine: etcd's rules for users, roles and enabling auth."""

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.errors import RequestError, StorageError
from kvd.store.state_machine import run_to_completion
from kvd.store.v2.accounts import AuthRejection, PutRole, PutUser, Role, User
from kvd.store.v2.auth import AccessDecision, AuthResult, AuthStore
from kvd.store.v2.auth_codec import (
    AuthRequest,
    RemoveRole,
    RemoveUser,
    SetAuthEnabled,
    decode_auth_request,
    encode_auth_request,
)
from kvd.store.v2.commands import V2Identity
from kvd.store.v2.permissions import Permissions
from tests.unit.store.v2.states import state_of

GUEST = V2Identity()


class Subject:
    """An auth machine whose requests are methods."""

    def __init__(self) -> None:
        self.auth = AuthStore()

    def do(self, change, by: V2Identity | None = None):
        if by is None:
            by = V2Identity("root", self.auth.index) if self.auth.enabled else GUEST
        body = encode_auth_request(AuthRequest(by, change))
        return self.auth.apply(index=1, time_ns=0, body=body)

    def user(self, name: str, password_hash: str = "", **fields):
        return self.do(PutUser(name, password_hash, **fields))

    def role(self, name: str, *permissions, **fields):
        return self.do(PutRole(name, Permissions(*permissions), **fields))

    def set_enabled(self, on: bool):
        return self.do(SetAuthEnabled(on))

    def assert_rejected(self, value, status: int, message: str) -> None:
        assert value == AuthRejection(status, message)

    def restarted(self) -> AuthStore:
        section = self.auth.snapshot()
        again = AuthStore()
        run_to_completion(
            again.prepare_restore(version=section.version, chunks=list(section.chunks))
        )()
        return again


@pytest.fixture
def subject() -> Subject:
    return Subject()


# -- users --


def test_user_can_be_created_and_updated(subject):
    created = subject.user("ann", "h1")
    assert created == AuthResult(User("ann", "h1", None, 1), created=True)
    # The empty update turns null roles into [], which etcd counts as a change.
    assert subject.user("ann") == AuthResult(User("ann", "h1", (), 1))
    nothing = "auth: User not updated. Use grant/revoke/password to update the user."
    subject.assert_rejected(subject.user("ann"), 400, nothing)
    assert subject.user("ann", "h2") == AuthResult(User("ann", "h2", (), 3))
    granted = subject.user("ann", grant=("b", "a"))
    assert granted == AuthResult(User("ann", "h2", ("a", "b"), 3))
    both = subject.user("ann", "h3", grant=("c",), revoke=("a", "c"))
    assert both == AuthResult(User("ann", "h3", ("b",), 5))
    assert subject.auth.user("ann") == both.account
    assert subject.auth.index == 5
    assert subject.auth.password_hash("ann") == "h3"
    assert subject.auth.password_hash("bert") == ""


def test_creating_a_user_fails_if_it_exists_or_has_no_password(
    subject,
):
    roles = ("b", "a", "b")
    assert subject.user("ann", "h", roles=roles).account.roles == roles
    exists = "auth: User ann already exists."
    subject.assert_rejected(subject.user("ann", "h", roles=("c",)), 409, exists)
    empty = "auth: Cannot create user ann with an empty password"
    subject.assert_rejected(subject.user("ann", roles=("c",)), 400, empty)
    empty = "auth: Cannot create user bob with an empty password"
    subject.assert_rejected(subject.user("bob"), 400, empty)


def test_granting_a_duplicate_role_or_revoking_an_ungranted_one_is_rejected(subject):
    missing = "auth: User ann does not exist."
    subject.assert_rejected(subject.user("ann", "h", grant=("a",)), 404, missing)
    subject.user("ann", "h", roles=("a",))
    twice = "auth: Granting duplicate role a for user ann"
    subject.assert_rejected(
        subject.user("ann", grant=("a",), revoke=("a",)), 409, twice
    )
    never = "auth: Revoking ungranted role b for user ann"
    subject.assert_rejected(subject.user("ann", revoke=("b",)), 409, never)
    again = subject.user("ann", grant=("b",), revoke=("b",))
    assert isinstance(again, AuthRejection)  # and nothing has changed
    assert subject.auth.index == 1


def test_root_user_always_has_the_root_role(subject):
    assert subject.user("root", "h").account.roles == ("root",)
    assert subject.user("root", revoke=("root",)) == AuthResult(
        User("root", "h", (), 1)
    )
    assert subject.auth.user("root").roles == ("root",)
    subject.assert_rejected(
        subject.user("root", grant=("root",)),
        409,
        "auth: Granting duplicate role root for user root",
    )
    assert subject.user("root", grant=("a",)).account.roles == ("a", "root")


def test_root_user_can_be_removed_only_while_auth_is_disabled(subject):
    subject.user("root", "h")
    subject.user("ann", "h")
    subject.set_enabled(True)
    subject.assert_rejected(
        subject.do(RemoveUser("root")),
        403,
        "auth: Cannot delete root user while auth is enabled.",
    )
    assert subject.do(RemoveUser("ann")) == AuthResult()
    # This etcd message has no trailing period, unlike the others.
    subject.assert_rejected(
        subject.do(RemoveUser("ann")), 404, "auth: User ann does not exist"
    )
    subject.set_enabled(False)
    assert subject.do(RemoveUser("root")) == AuthResult()
    assert subject.auth.user("root") is None


def test_account_names_are_listed_in_byte_order_and_hidden_names_are_omitted(subject):
    for name in ("b", "_hidden", "\U0001f600", "\uffee", "a", "Z"):
        subject.user(name, "h")
        subject.role(name)
    names = ["Z", "a", "b", "\uffee", "\U0001f600"]
    assert subject.auth.user_names() == names
    assert subject.auth.role_names() == sorted([*names, "root"], key=str.encode)
    assert subject.auth.user("_hidden") is not None


# -- roles --


def test_new_role_is_stored_verbatim_without_sorting_or_deduplication(subject):
    empty = Permissions((), None)
    posted = subject.role("r", ("/b", "/a", "/b"), None, grant=empty, revoke=empty)
    role = Role("r", Permissions(("/b", "/a", "/b"), None), empty, empty)
    assert posted == AuthResult(role, created=True)
    assert subject.auth.role("r") == role
    subject.assert_rejected(subject.role("r"), 409, "auth: Role r already exists.")


def test_key_pattern_grants_and_revokes_are_validated_and_stored_sorted(subject):
    more = Permissions(("/b",), ("/w",))
    subject.assert_rejected(
        subject.role("r", grant=more), 404, "auth: Role r does not exist."
    )
    subject.role("r", ("/z", "/a", "/a"))
    granted = subject.role("r", grant=more)
    assert granted == AuthResult(Role("r", Permissions(("/a", "/b", "/z"), ("/w",))))
    for kind, pattern, permissions in (
        ("read", "/b", Permissions(("/c", "/b"), None)),
        ("write", "/w", Permissions(None, ("/w",))),
    ):
        twice = f"auth: Granting duplicate {kind} permission {pattern}"
        subject.assert_rejected(subject.role("r", grant=permissions), 409, twice)
    # A pattern that is not there is skipped, and then nothing has changed.
    nothing = "auth: Role not updated. Use grant/revoke to update the role."
    absent = Permissions(("/never",), None)
    subject.assert_rejected(subject.role("r", revoke=absent), 400, nothing)
    left = subject.role("r", revoke=Permissions(("/b", "/z"), ("/w",)))
    assert left == AuthResult(Role("r", Permissions(("/a",), ())))
    assert subject.auth.role("r") == left.account


def test_first_revoke_of_an_absent_permission_turns_null_lists_into_empty_ones(subject):
    subject.role("r")
    absent = Permissions(("/never",), None)
    assert subject.role("r", revoke=absent).account.permissions == Permissions((), ())
    assert isinstance(subject.role("r", revoke=absent), AuthRejection)


def test_root_role_is_built_in_and_cannot_be_modified(subject):
    message = "auth: Cannot modify role root: is root role."
    subject.assert_rejected(subject.role("root", ("/a",)), 403, message)
    grant = Permissions(("/a",), None)
    subject.assert_rejected(subject.role("root", grant=grant), 403, message)
    subject.assert_rejected(subject.do(RemoveRole("root")), 403, message)
    assert subject.auth.role("root").permissions == Permissions(("/*",), ("/*",))
    assert subject.auth.index == 0


def test_removed_role_stays_in_the_role_lists_of_its_users(subject):
    subject.role("r")
    subject.user("ann", "h", roles=("r",))
    assert subject.do(RemoveRole("r")) == AuthResult()
    subject.assert_rejected(
        subject.do(RemoveRole("r")), 404, "auth: Role r doesn't exist."
    )
    assert subject.auth.user("ann").roles == ("r",)


# -- Enabling and disabling authentication ---------------------------------------------


def test_enabling_auth_needs_a_root_user_and_creates_the_guest_role_once(subject):
    subject.assert_rejected(
        subject.set_enabled(True),
        409,
        "auth: No root user available, please create one",
    )
    subject.assert_rejected(subject.set_enabled(False), 409, "auth: already disabled")
    subject.user("root", "h")
    assert subject.set_enabled(True) == AuthResult(created=True)
    assert subject.auth.enabled
    assert subject.auth.role("guest").permissions == Permissions(("/*",), ("/*",))
    subject.assert_rejected(subject.set_enabled(True), 409, "auth: already enabled")
    assert subject.set_enabled(False) == AuthResult()
    assert subject.set_enabled(True) == AuthResult()
    assert subject.do(RemoveRole("guest")) == AuthResult()


def test_only_root_can_change_accounts_while_auth_is_enabled(subject):
    subject.user("root", "h")
    subject.user("ann", "h", roles=("r",))
    subject.user("ops", "h", roles=("root",))
    subject.set_enabled(True)
    now = subject.auth.index
    changes = (
        PutUser("x", "h"),
        PutRole("x"),
        RemoveUser("ann"),
        RemoveRole("guest"),
        SetAuthEnabled(False),
    )
    for by in (
        GUEST,
        V2Identity("ann", now),
        V2Identity("nobody", now),
        V2Identity("", 0),
    ):
        for change in changes:
            subject.assert_rejected(
                subject.do(change, by), 401, "Insufficient credentials"
            )
    assert subject.auth.index == now
    assert isinstance(subject.do(PutUser("x", "h"), V2Identity("ops", now)), AuthResult)


# -- permissions --


@pytest.mark.parametrize(
    ("pattern", "path", "plain", "recursive"),
    [
        ("/a", "/a", True, False),
        ("/a", "/a/", False, False),
        ("/a/", "/a/", True, False),
        ("/a*", "/a", True, True),
        ("/a*", "/ab/c", True, True),
        ("/a*", "/b/a", False, False),
        ("/a/*", "/a", False, False),
        ("/a/*", "/a/", True, True),
        ("/*", "", False, False),
        ("/*", "/", True, True),
        ("*", "", True, True),
        ("", "", False, False),
        ("", "/a", False, False),
        ("/é*", "/é", True, True),
    ],
)
def test_permission_pattern_matches_an_exact_key_path_or_a_prefix(
    subject, pattern, path, plain, recursive
):
    permissions = Permissions((pattern,), None)
    assert permissions.allow(path, write=False, recursive=False) is plain
    assert permissions.allow(path, write=False, recursive=True) is recursive
    assert not permissions.allow(path, write=True, recursive=False)


def test_access_check_tries_each_role_of_the_user_and_counts_the_role_lookups(
    subject,
):
    subject.user("root", "h")
    subject.user("ann", "h", roles=("gone", "a", "b", "c"))
    subject.user("ops", "h", roles=("gone", "root"))
    subject.role("a", ("/a/*",), None)
    subject.role("b", ("/b",), ("/b",))
    subject.role("guest", ("/open",), None)
    subject.set_enabled(True)
    auth = subject.auth

    def check_access(
        user: str, path: str, *, write: bool = False, recursive: bool = False
    ):
        by = V2Identity(user, auth.index)
        return auth.check_access(by, path, write=write, recursive=recursive)

    assert check_access("ann", "/a/k") == AccessDecision(True, 1, 1)
    assert check_access("ann", "/b") == AccessDecision(True, 2, 1)
    assert check_access("ann", "/b", write=True) == AccessDecision(True, 2, 1)
    assert check_access("ann", "/b", recursive=True) == AccessDecision(False, 2, 2)
    assert check_access("ops", "/z", write=True, recursive=True) == AccessDecision(
        True, 0, 1
    )
    assert check_access("nobody", "/open") == AccessDecision(False, 0, 0)
    # As in etcd, a guest's recursive request is checked as if it were not recursive.
    assert check_access("", "/open", recursive=True) == AccessDecision(True, 1, 0)
    assert check_access("", "/open", write=True) == AccessDecision(False, 1, 0)
    subject.do(RemoveRole("guest"))
    assert check_access("", "/open") == AccessDecision(False, 0, 1)
    subject.user("none", "h")
    assert check_access("none", "/open") == AccessDecision(False, 0, 0)


@pytest.mark.parametrize("is_created_again", [False, True])
def test_login_from_before_a_new_password_grants_no_access(subject, is_created_again):
    subject.role("r", ("/*",), None)
    subject.user("ann", "old", roles=("r",))
    before = V2Identity("ann", subject.auth.index)
    if is_created_again:
        subject.do(RemoveUser("ann"))
    subject.user("ann", "new", roles=("r",) if is_created_again else None)
    after = V2Identity("ann", subject.auth.index)
    for auth in (subject.auth, subject.restarted()):
        assert not auth.check_access(before, "/a", write=False, recursive=False).allowed
        assert auth.check_access(after, "/a", write=False, recursive=False).allowed


# -- Encoding --------------------------------------------------------------------------


texts = st.text(max_size=5)
lists = st.none() | st.lists(texts, max_size=3).map(tuple)
patterns = st.builds(Permissions, lists, lists)
tuples = st.lists(texts, max_size=3).map(tuple)
changes = (
    st.builds(PutUser, texts, texts, lists, tuples, tuples)
    | st.builds(PutRole, texts, patterns, st.none() | patterns, st.none() | patterns)
    | st.builds(RemoveUser, texts)
    | st.builds(RemoveRole, texts)
    | st.builds(SetAuthEnabled, st.booleans())
)


@given(changes, texts, st.integers(0, 2**64))
@settings(max_examples=100, deadline=None)
@pytest.mark.slow
def test_auth_request_round_trips(change, user, index):
    request = AuthRequest(V2Identity(user, index), change)
    assert decode_auth_request(encode_auth_request(request)) == request


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b"\xff",
        b"[" * 100_000,
        b'{"by":["",0]}',
        b'{"by":["",-1],"op":"switch","on":true}',
        b'{"by":["",0],"op":"switch","on":1}',
        b'{"by":["",0],"op":"dance"}',
        b'{"by":["",0],"op":"put user","name":"a"}',
        b'{"by":["",0],"op":"put user","name":"a","hash":"","roles":"a"}',
        b'{"by":["",0],"op":"put user","name":"a","hash":"","roles":[1]}',
        b'{"by":["",0],"op":"put role","name":"a","grant":[1]}',
        b'{"by":["",0],"op":"put role","name":"a","grant":[[],2]}',
    ],
)
def test_malformed_request_is_rejected_and_changes_nothing(subject, body):
    before = state_of(subject.auth)
    assert isinstance(subject.auth.apply(index=1, time_ns=0, body=body), RequestError)
    assert state_of(subject.auth) == before


def test_many_accounts_are_snapshotted_in_small_chunks_and_fully_restored(subject):
    subject.user("root", "h")
    subject.role("r", ("/*",), None, grant=Permissions((), None))
    for number in range(300):
        subject.user(f"u{number}", "h" * 60, roles=tuple("r" * 20))
    subject.set_enabled(True)
    chunks = list(subject.auth.snapshot().chunks)
    assert len(chunks) > 1
    assert all(len(chunk) < 40_000 for chunk in chunks)
    again = subject.restarted()
    assert state_of(again) == state_of(subject.auth)
    assert (again.index, again.enabled, again.written) == (304, True, True)
    assert again.user("u7") == subject.auth.user("u7")
    assert again.role("r") == subject.auth.role("r")


def test_snapshot_removes_the_accounts_that_a_lagging_member_still_has(subject):
    section = subject.auth.snapshot()
    lagging = Subject()
    lagging.role("r", ("/*",), None)
    lagging.user("ann", "h", roles=("r",))
    run_to_completion(
        lagging.auth.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    assert (lagging.auth.user("ann"), lagging.auth.role("r")) == (None, None)


def test_reported_auth_store_size_tracks_the_stored_users_and_roles(subject):
    auth = subject.auth
    subject.role("r", ("/a",), None)
    subject.user("ann", "h")
    size = auth.size
    assert size == subject.restarted().size > 0
    subject.role("r", grant=Permissions(("/b",), None))
    subject.user("ann", grant=("r",))
    subject.user("root", "h")
    subject.user("root", "another", revoke=("r",))
    subject.set_enabled(True)
    assert auth.size == subject.restarted().size > size
    subject.set_enabled(False)
    for change in (
        *map(RemoveUser, ("ann", "root", "nobody")),
        *map(RemoveRole, ("r", "guest", "none")),
    ):
        subject.do(change)
    assert auth.size == 0


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{}",
        b"[]",
        b"\xff",
        b"[" * 100_000,
        b'{"enabled":true,"index":1,"written":true}\n{"user":"a"}',
        b'{"enabled":true,"index":1,"written":true}\n{"role":1}',
        b'{"enabled":true,"index":1,"written":true}\n7',
    ],
)
def test_corrupt_snapshot_is_rejected(subject, data):
    with pytest.raises(StorageError):
        run_to_completion(subject.auth.prepare_restore(version=1, chunks=[data]))()
    with pytest.raises(StorageError):
        run_to_completion(subject.auth.prepare_restore(version=2, chunks=[]))()


class StampsTheTime(AuthStore):
    """An injected bug: a member's local time leaks into the replicated state."""

    def apply(self, *, index, time_ns, body):
        done = super().apply(index=index, time_ns=time_ns, body=body)
        if isinstance(done, AuthResult) and isinstance(done.account, User):
            user = attrs.evolve(done.account, since=time_ns)
            self._users[user.name] = user
        return done


def same_log_same_users(requests: list[AuthRequest], make) -> None:
    first, second = make(), make()
    for number, request in enumerate(requests):
        body = encode_auth_request(request)
        notified = [
            item.apply(index=1, time_ns=number * clock, body=body)
            for clock, item in ((1, first), (7, second))
        ]
        assert notified[0] == notified[1]
        # Local reads between entries must not affect the state.
        second.check_access(request.by, "/a", write=True, recursive=True)
        second.user_names()
        list(second.snapshot().chunks)
        second.take_v2_writes()
    assert state_of(first) == state_of(second)


@pytest.mark.source_only("plants a bug in a subclass of a compiled class")
@pytest.mark.slow
def test_applying_user_and_role_changes_is_deterministic():
    """Apply is deterministic."""
    change = st.lists(st.builds(AuthRequest, st.just(V2Identity("root", 9)), changes))

    @given(change)
    @settings(max_examples=50, deadline=None)
    def same(requests):
        same_log_same_users(requests, AuthStore)

    same()
    some = [AuthRequest(GUEST, PutUser(name, "h")) for name in ("a", "b")]
    with pytest.raises(AssertionError):
        same_log_same_users(some, StampsTheTime)


def test_unusual_and_non_utf_8_names_survive_a_snapshot(subject):
    """No input can crash the state machine."""
    for name in ("\ud800", "\udc80", "\0", "n" * 100_000, "", "\u2028"):
        subject.user(name, "h", roles=(name,))
        subject.role(name, (name,), (name,))
    again = subject.restarted()
    assert state_of(again) == state_of(subject.auth)
    assert again.user_names() == subject.auth.user_names()


def test_state_checksum_changes_when_a_user_differs(subject):
    other = Subject()
    assert state_of(subject.auth) == state_of(other.auth)
    subject.user("ann", "h1")
    other.user("ann", "h2")
    assert state_of(subject.auth) != state_of(other.auth)


def test_repr_omits_password_hashes(subject):
    subject.user("ann", "$2a$secret")
    shown = repr((subject.auth.user("ann"), PutUser("ann", "$2a$secret")))
    assert "secret" not in shown


def test_auth_state_machine_has_no_watchers_or_expiring_keys(subject):
    subject.auth.emulate_v2_writes([])
    subject.auth.publish()
    assert subject.auth.due_requests(time_ns=1) == ()
