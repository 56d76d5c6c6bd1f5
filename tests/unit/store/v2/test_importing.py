"""Importing nodes with their indexes into the v2 store."""

import pytest

from kvd.errors import RequestError
from kvd.store.membership.feature_level import IMPORTS
from kvd.store.state_machine import run_to_completion
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.auth_codec import AuthRequest, SetAuthEnabled, encode_auth_request
from kvd.store.v2.commands import Command, Op, V2Identity, encode_command
from kvd.store.v2.machine import UNAUTHORIZED, V2
from kvd.store.v2.permissions import Permissions
from tests.unit.store.v2.conftest import NOW, SECOND, Subject


def import_node(subject, path, created=5, modified=7, **fields):
    indexes = {"prev_value": created.to_bytes(8, "big"), "prev_index": modified}
    return subject.do(Op.IMPORT, path, **indexes, **fields)


def indexes(subject, path):
    node = subject.get(path).node
    return node.created_index, node.modified_index


def test_imported_key_keeps_its_indexes_and_later_keys_sort_after_it(subject):
    import_node(subject, "/queue/00000000000000000500", 500, 700, value="first")
    assert indexes(subject, "/queue/00000000000000000500") == (500, 700)
    assert indexes(subject, "/queue") == (500, 500)
    assert subject.post("/queue").node.key == "/queue/00000000000000000701"


def test_every_key_import_raises_the_v2_index(subject):
    import_node(subject, "/a", modified=900)
    assert import_node(subject, "/a").etcd_index == subject.v2.index == 901


def test_import_cancels_the_watchers_that_would_otherwise_miss_it(subject):
    subject.set("/a")
    waiting = [subject.watch("/a", since=since) for since in (2, 7, 8)]
    import_node(subject, "/a")
    assert waiting == [[None], [None], []]
    for since in (1, 7):
        with pytest.raises(RequestError) as raised:
            subject.watch("/a", since=since)
        assert raised.value.code == 401
    subject.set("/a")
    assert waiting[2].steps() == [("set", "/a", 8)]


@pytest.mark.parametrize("depth", [1, 3, 12])
def test_importing_over_an_existing_directory_keeps_its_children(subject, depth):
    key = "/d" * 12 + "/key"
    subject.set(key, "1")
    before, checking = (
        run_to_completion(subject.v2.compute_checksum()),
        subject.v2.compute_checksum(),
    )
    import_node(subject, "/d" * depth, 40, 40, dir=True)
    assert run_to_completion(checking) == before
    restarted = subject.restarted()
    assert run_to_completion(restarted.v2.compute_checksum()) == run_to_completion(
        subject.v2.compute_checksum()
    )
    assert indexes(restarted, "/d" * depth) == (40, 40)
    assert restarted.get(key).node.value == "1"


@pytest.mark.parametrize("is_dir", [False, True])
def test_importing_an_existing_key_replaces_its_expiration_time(subject, is_dir):
    subject.set("/a", expiration_ns=NOW + SECOND)
    import_node(subject, "/a", dir=is_dir, expiration_ns=NOW + 9 * SECOND)
    assert subject.sync(NOW + 2 * SECOND) == ()
    assert len(subject.sync(NOW + 9 * SECOND)) == 1


@pytest.mark.parametrize(
    ("path", "created", "modified", "code"),
    [
        ("/", 5, 7, 107),
        ("/dir", 5, 7, 102),
        ("/dir/file/below", 5, 7, 104),
        ("/new/a", 0, 7, 209),
        ("/new/a", 8, 7, 209),
        ("/new/a", 5, 2**52 + 1, 209),
    ],
)
def test_an_invalid_import_changes_nothing(subject, path, created, modified, code):
    subject.set("/dir/file")
    assert import_node(subject, path, created, modified).code == code
    assert (subject.v2.index, subject.keys()) == (1, ["/dir", "/dir/file"])


def test_only_root_may_import():
    auth = AuthStore()
    everything = PutRole("all", Permissions(("/*",), ("/*",)))
    ann = PutUser("ann", "h", roles=("all",))
    for change in (PutUser("root", "h"), everything, ann, SetAuthEnabled(True)):
        body = encode_auth_request(AuthRequest(V2Identity(), change))
        auth.apply(index=1, time_ns=0, body=body)
    subject = Subject(lambda: V2(auth=auth))
    for by in (None, V2Identity("ann", auth.index)):
        assert import_node(subject, "/a", by=by).code == UNAUTHORIZED
    assert import_node(subject, "/a", by=V2Identity("root", auth.index)).etcd_index == 7


@pytest.mark.parametrize("by", [None, V2Identity("root", 9)])
@pytest.mark.parametrize("op", Op)
def test_only_import_commands_need_a_higher_feature_level(subject, op, by):
    subject.v2.set_feature_level(IMPORTS)
    level = subject.v2.required_feature_level(encode_command(Command(op, "/a", by=by)))
    assert level == (IMPORTS if op is Op.IMPORT else 1)


@pytest.mark.parametrize("body", [b"", b"\1", b"\2", b"\2" + b"\xff" * 13])
def test_truncated_command_does_not_require_the_feature_level_of_imports(subject, body):
    assert subject.v2.required_feature_level(body) == 1
