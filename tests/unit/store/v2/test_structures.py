"""The v2 tree's data structures and snapshot encoding."""

import gc
import tracemalloc
from collections import Counter
from zlib import crc32

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.errors import InvariantViolated, StorageError
from kvd.store.state_machine import run_to_completion
from kvd.store.v2 import tree
from kvd.store.v2.expiry import ExpiryIndex
from kvd.store.v2.machine import V2
from kvd.store.v2.tree import Directory, encode_file_node
from tests.support.sizes import random_runs, sized
from tests.unit.store.v2.states import state_of

from .conftest import NOW, Subject, restore

numbers = st.integers(min_value=0, max_value=40)


def directory(epoch: int = 0) -> Directory:
    return Directory(created=1, modified=1, expiration_ns=None, epoch=epoch)


def file(value: str = "v") -> bytes:
    return encode_file_node(value.encode(), created=1, modified=1, expiration_ns=None)


def everything(d: Directory) -> dict[str, object]:
    return {name: node for part in d.child_dicts() for name, node in part.items()}


def test_large_directory_is_split_into_dicts_of_bounded_size():
    d = directory()
    names = [f"name-{n}" for n in range(10_000)]
    for name in names:
        d.put(name, file(name))
    assert len(d) == 10_000
    assert max(len(part) for part in d.child_dicts()) <= tree.BUCKET_MAX
    assert all(d.get(name) == file(name) for name in names)
    assert d.get("other") is None
    assert set(everything(d)) == set(names)
    for name in names[:9_900]:
        d.remove(name)
    assert len(d) == 100
    assert d.table is None  # small again
    assert set(everything(d)) == set(names[9_900:])


def test_cloned_directory_shares_hash_buckets_with_the_original_until_written():
    old = directory()
    for n in range(5_000):
        old.put(f"{n}", file())
    new = old.clone(1)
    new.put("7", file("changed"))
    new.put("7", file("again"))
    new.put("new", file())
    new.remove("8")
    assert old.get("7") == file()
    assert old.get("8") == file()
    assert old.get("new") is None
    assert (len(old), len(new)) == (5_000, 5_000)
    assert new.get("7") == file("again")
    before, after = ({id(part): part for part in d.child_dicts()} for d in (old, new))
    assert len(before.keys() - after.keys()) <= 3  # only what was touched is copied


@pytest.mark.source_only("patches compiled code")
def test_names_with_colliding_hashes_cannot_grow_a_directorys_table_without_limit():
    """A client that crafts CRC collisions cannot make the table grow without limit."""
    d = directory()
    same: Counter[int] = Counter()
    names = []
    bits = (1 << tree.DEPTH_MAX) - 1
    bounds = tree.BUCKET_MAX
    tree.BUCKET_MAX = 3
    try:
        for n in range(400_000):
            if crc32(f"{n}".encode()) & bits == 5:
                names.append(f"{n}")
                same[5] += 1
        assert same[5] > 5
        for name in names:
            d.put(name, file(name))
        assert len(d.table.slots) == 1 << tree.DEPTH_MAX
        assert all(d.get(name) == file(name) for name in names)
        assert set(everything(d)) == set(names)
        assert len(d) == len(names)
    finally:
        tree.BUCKET_MAX = bounds


def test_directory_holds_all_its_children_regardless_of_its_reserved_capacity():
    for children in (10, 1_025, 100_000):
        d = directory()
        d.reserve(children)
        for n in range(2_000):
            d.put(f"{n}", file())
        assert len(d) == 2_000
        assert len(everything(d)) == 2_000


def test_empty_directory_is_truthy():
    assert directory()
    assert len(directory()) == 0


def test_lookup_in_a_directory_whose_child_table_is_missing_raises_an_error():
    d = directory()
    d.items = None
    with pytest.raises(InvariantViolated):
        d.get("x")
    assert d.clone(1).items == {}


# -- snapshots --


def filled() -> Subject:
    subject = Subject()
    subject.set("/a/b", "1", expiration_ns=NOW + 5)
    subject.set("/empty", dir=True, expiration_ns=NOW + 6)
    subject.set("/_hidden/_dir", dir=True)
    subject.set("/_hidden/bytes", "\udcff\0é")
    subject.set("/gone", "1")
    subject.delete("/gone")
    subject.update("/a/b", "2", refresh=True, expiration_ns=NOW + 7)
    for number in range(2_000):
        subject.set(f"/many/{number}", "x")
    return subject


def chunks_of(v2: V2) -> list[bytes]:
    return list(v2.snapshot().chunks)


def test_restored_store_behaves_like_the_original():
    subject = filled()
    again = subject.restarted()
    assert state_of(again.v2) == state_of(subject.v2)
    assert (
        again.v2.stats.replicated_counters() == subject.v2.stats.replicated_counters()
    )
    for one in (subject, again):
        assert [event.node.key for event in one.sync(NOW + 7)] == ["/empty", "/a/b"]
        one.post("/many", "y")
    assert state_of(again.v2) == state_of(subject.v2)
    assert again.keys() == subject.keys()


def test_watch_can_start_at_an_index_used_by_an_emulated_write_after_a_restore():
    from kvd.store.state_machine import EmulatedV2Write

    subject = Subject()
    subject.v2.emulate_v2_writes([EmulatedV2Write("create", "/0/x", "")] * 3)
    subject.set("/k", "1")
    again = subject.restarted()
    assert state_of(again.v2) == state_of(subject.v2)
    assert again.watch("/k", since=1).steps() == [("set", "/k", 4)]


def test_snapshot_is_unaffected_by_concurrent_writes():
    subject = filled()
    digest = state_of(subject.v2)
    section = subject.v2.snapshot()
    chunks = []
    for iteration, chunk in enumerate(section.chunks):
        chunks.append(chunk)
        for number in range(0, 2_000, 7):
            subject.set(f"/many/{number}", f"{iteration}")
        subject.set(f"/many/new-{iteration}", "1")
        subject.delete(f"/many/{iteration + 1}")
        if iteration == 1:
            subject.delete("/_hidden", recursive=True)
    again = V2()
    run_to_completion(again.prepare_restore(version=section.version, chunks=chunks))()
    assert state_of(again) == digest
    assert state_of(subject.v2) != digest


def test_snapshot_restore_is_incremental_and_changes_the_store_only_at_the_end():
    source, other = filled(), filled()
    for number in range(3_000):
        source.set(f"/more/{number}", "1", expiration_ns=NOW + number)
    before = state_of(other.v2)
    old = other.v2._store.root
    restoring = other.v2.prepare_restore(version=1, chunks=chunks_of(source.v2))
    for _ in range(20):
        next(restoring)
    assert state_of(other.v2) == before
    other.set("/between", "1")
    before = state_of(other.v2)
    steps = 0
    while True:
        try:
            next(restoring)
        except StopIteration as done:
            assert state_of(other.v2) == before
            done.value()
            break
        steps += 1
    assert 1 < steps < 60
    assert state_of(other.v2) == state_of(source.v2)
    disposal = other.v2._store.disposal  # The old tree is freed incrementally.
    assert old in disposal._waiting
    while disposal:
        other.v2.publish()
    assert state_of(other.v2) == state_of(source.v2)
    # The restored tree is copied on write, so later writes leave its snapshots intact.
    section, digest = other.v2.snapshot(), state_of(other.v2)
    other.set("/more/1", "2")
    again = V2()
    run_to_completion(
        again.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    assert state_of(again) == digest


def test_each_increment_of_a_snapshot_restore_reads_a_bounded_number_of_bytes():
    source = Subject()
    for number in range(30):
        source.set(f"/{number}", "x" * 1_000_000)
    read = 0

    def counted(chunks):
        nonlocal read
        for chunk in chunks:
            read += len(chunk)
            yield chunk

    steps = []
    restoring = V2().prepare_restore(
        version=1, chunks=counted(source.v2.snapshot().chunks)
    )
    before = 0
    for _ in restoring:
        steps.append(read - before)
        before = read
    assert len(steps) > 20
    assert max(steps) < 3_100_000, "about 1 MB, plus one event"


def test_snapshot_chunks_are_bounded_in_bytes_and_node_count():
    subject = filled()
    subject.set("/big", "x" * 1_000_000)
    for chunk in chunks_of(subject.v2):
        assert len(chunk) <= 32 << 10
        assert chunk.count(b"many") <= 300


@given(st.integers(1, 50), st.integers(0, 10_000))
@settings(max_examples=25, deadline=None)
def test_snapshot_chunk_boundaries_do_not_affect_the_restore(size, offset):
    subject = Subject()
    subject.set("/a/b", "value" * 10, expiration_ns=NOW)
    subject.set("/a/b", "other", refresh=True)
    data = b"".join(chunks_of(subject.v2))
    cut = offset % len(data)
    parts = [data[:cut]]
    parts += [data[at : at + size] for at in range(cut, len(data), size)]
    again = V2()
    restore(again, subject.v2, parts)
    assert state_of(again) == state_of(subject.v2)


def test_old_key_tree_is_freed_in_later_steps_after_a_snapshot_restore():
    source, other = filled(), Subject()
    for number in range(1_000):
        other.set(f"/{number}/a", "1", expiration_ns=NOW + number)
    restoring = other.v2.prepare_restore(version=1, chunks=chunks_of(source.v2))
    replace = last_of(restoring)
    replace()
    disposal = other.v2._store.disposal
    assert len(disposal) == 2  # The old tree and the old expiry index.
    while disposal:
        other.v2.publish()
    assert state_of(other.v2) == state_of(source.v2)


def last_of(restoring):
    while True:
        try:
            next(restoring)
        except StopIteration as done:
            return done.value


def test_truncated_snapshot_is_rejected_at_every_length():
    subject = Subject()
    subject.set("/a/b", "1", expiration_ns=NOW)
    subject.delete("/a", recursive=True)
    subject.set("/a/b", "1", expiration_ns=NOW)
    data = b"".join(chunks_of(subject.v2))
    again = V2()
    untouched = state_of(again)
    for size in range(len(data)):
        with pytest.raises(StorageError):
            restore(again, subject.v2, [data[:size]])
    with pytest.raises(StorageError):
        restore(again, subject.v2, [data, b"more"])
    assert state_of(again) == untouched


@given(st.data())
@settings(max_examples=random_runs(300), deadline=None)
def test_snapshot_with_a_changed_byte_raises_nothing_but_storage_error(data):
    subject = Subject()
    subject.set("/a/b", "1", expiration_ns=NOW)
    subject.delete("/a", recursive=True)
    subject.set("/a/c", "1")
    good = bytearray(b"".join(chunks_of(subject.v2)))
    at = data.draw(st.integers(0, len(good) - 1))
    good[at] = data.draw(st.integers(0, 255))
    again = V2()
    try:
        restore(again, subject.v2, [bytes(good)])
    except StorageError:
        assert again.index == 0


def test_snapshot_with_invalid_nodes_is_rejected():
    subject = Subject()
    subject.set("/ab", "1")
    data = b"".join(chunks_of(subject.v2))
    for old, new in ((b"ab", b"a/"), (b"\x00\x00\x00\x02\x00\x00\x00\x19ab", b"")):
        at = data.rindex(old)
        bad = data[:at] + new + data[at + len(old) :]
        with pytest.raises(StorageError):
            restore(V2(), subject.v2, [bad])


def test_snapshot_with_a_duplicate_child_is_rejected():
    subject = Subject()
    subject.set("/ab", "1")
    subject.set("/ac", "1")
    data = b"".join(chunks_of(subject.v2))
    history, found, tree_ = data.rpartition(b"/ac")
    twice = history + found + tree_.replace(b"ab", b"ac")
    assert twice != data
    with pytest.raises(StorageError, match="duplicate key"):
        restore(V2(), subject.v2, [twice])


def test_snapshot_with_an_unknown_event_action_is_rejected():
    subject = Subject()
    subject.set("/k", "1")
    data = bytearray(b"".join(chunks_of(subject.v2)))
    at = data.index(b"/k") - 9 - 10  # The offset of the event's action byte.
    assert data[at] == 0
    data[at] = 7
    with pytest.raises(StorageError, match="action"):
        restore(V2(), subject.v2, [bytes(data)])


def test_snapshot_with_a_truncated_history_event_is_rejected():
    subject = Subject()
    subject.set("/k", "1")
    data = b"".join(chunks_of(subject.v2))
    at = data.index(b"/k")
    body = data[at + 2 : at + 27]
    bad = data[: at - 4] + b"\0\0\0\1" + b"/k1" + data[at + 2 + len(body) :]
    with pytest.raises(StorageError, match="event"):
        restore(V2(), subject.v2, [bad])


def test_snapshot_with_an_unknown_version_is_rejected():
    with pytest.raises(StorageError):
        run_to_completion(V2().prepare_restore(version=2, chunks=[]))()


@pytest.mark.slow
def test_deeply_nested_key_takes_memory_in_proportion_to_its_path_length():
    subject = Subject()
    subject.set("/x", "1")
    deep = "/a" * 2_000
    keys = [f"/{number}{deep}" for number in range(10)]

    def taken(work):
        tracemalloc.start()
        try:
            work()
            # Exclude garbage that has not been collected yet.
            gc.collect()
            return tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()

    sent = sum(map(len, keys))
    assert taken(lambda: [subject.set(key, "1") for key in keys]) < 4 * sent
    # Adding a key in the middle of a chain does not expand the chain either.
    assert (
        taken(lambda: [subject.set(key[:2_502] + "/b", "1") for key in keys]) < 4 * sent
    )
    again = []
    assert taken(lambda: again.append(subject.restarted())) < 10 * sent
    assert state_of(again[0].v2) == state_of(subject.v2)
    middle = subject.get(keys[3][:2_002]).node
    assert (middle.key, middle.dir, middle.created_index) == (keys[3][:2_002], True, 5)
    assert [node.key for node in middle.nodes] == [keys[3][:2_004]]


@pytest.mark.parametrize("ordered", [False, True])
def test_listing_a_deeply_nested_key_uses_memory_linear_in_its_depth(
    ordered,
):
    subject = Subject()
    names = 1000
    subject.set("/long-name" * names, "1")
    gc.collect()
    tracemalloc.start()
    try:
        node = subject.v2.get("/", recursive=True, sorted=ordered).node
        above = []
        while node.nodes is not None:
            above.append(iter(node.nodes))
            node = next(above[-1])
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert node.key == "/long-name" * names
    assert len(above) == names
    assert kept < 3000 * names


@pytest.mark.parametrize(
    "other",
    ["/a/x", "/a/b/c/x", "/a/b/c/d/e/f/g/h/x", "/a/b/c/d/e/f/g/h/i/j", "/a/b/x/y/z"],
)
def test_compressed_directory_path_is_split_where_another_key_is_inserted(other):
    subject = Subject()
    subject.set("/a/b/c/d/e/f/g/h/i", "1")
    before = subject.v2.snapshot(), state_of(subject.v2)
    assert isinstance(subject.v2._store.root.items["a"], tree.DirectoryChain)
    below_a_file = other.endswith("/j")
    response = subject.set(other, "2")
    assert getattr(response, "code", None) == (104 if below_a_file else None)
    for path in ("/a/b/c/d/e/f/g/h/i", *(() if below_a_file else (other,))):
        assert subject.get(path).node.key == path
    assert state_of(subject.restarted().v2) == state_of(subject.v2)
    then = V2()
    run_to_completion(
        then.prepare_restore(version=before[0].version, chunks=before[0].chunks)
    )()
    assert state_of(then) == before[1]


def test_adding_keys_at_the_end_of_a_compressed_path_keeps_it_compressed():
    subject = Subject()
    files = [f"/a/b/c/d/e/f/g/h/{name}" for name in "ij"]
    for path in files:
        subject.set(path, "1")
    assert isinstance(subject.v2._store.root.items["a"], tree.DirectoryChain)
    assert [subject.get(path).node.key for path in files] == files
    assert state_of(subject.restarted().v2) == state_of(subject.v2)


@pytest.mark.source_only("patches compiled code")
def test_lookup_in_a_chain_of_single_child_directories_scans_the_chain_only_once(
    monkeypatch,
):
    """Comparing the whole chain once per directory would take seconds."""
    subject = Subject()
    subject.set("/a" * 100 + "/x", "1")
    compared = []
    rest = tree.DirectoryChain.nested_names
    monkeypatch.setattr(
        tree.DirectoryChain,
        "nested_names",
        lambda chain: compared.append(chain) or rest(chain),
    )
    assert subject.get("/a" * 90).node.key == "/a" * 90
    assert len(compared) == 1


def test_splitting_an_ordinary_directory_as_if_it_were_a_chain_raises_an_error():
    d = directory()
    d.put("a", directory())
    with pytest.raises(InvariantViolated):
        d.split_directory_chain(["a", "b"])


def test_deeply_nested_key_does_not_hit_the_recursion_limit():
    subject = Subject()
    depth = sized(3_000, small=1_200)
    path = "/d" * depth
    subject.set(path, "1")
    deep = subject.v2.get("/", recursive=True, sorted=True).node
    for _ in range(depth):
        (deep,) = deep.nodes
    assert deep.value == "1"
    again = subject.restarted()
    assert state_of(again.v2) == state_of(subject.v2)
    seen = subject.watch(path, stream=True)
    subject.set(path[:-2] + "/t", expiration_ns=NOW)
    event = subject.delete("/d", recursive=True)
    assert list(seen) == [event]
    assert subject.v2.due_requests(time_ns=NOW) == ()


def test_snapshot_that_does_not_start_with_the_root_is_rejected():
    data = bytearray(b"".join(chunks_of(V2())))
    root_at = data.index(b"\x01\0\0\0\0\0\0\0\x1c")
    data[root_at] = 4  # a file
    with pytest.raises(StorageError, match="root"):
        restore(V2(), V2(), [bytes(data)])


def test_snapshot_with_a_wrong_directory_size_is_rejected():
    data = bytearray(b"".join(chunks_of(V2())))
    data[data.index(b"\x01\0\0\0\0\0\0\0\x1c") + 8] += 1
    with pytest.raises(StorageError, match="size"):
        restore(V2(), V2(), [bytes(data)])


expiring = st.tuples(
    st.booleans(),
    st.integers(min_value=1, max_value=4),
    st.lists(st.sampled_from("ab"), min_size=1, max_size=3).map(
        lambda names: "/" + "/".join(names)
    ),
)


def test_moving_a_key_to_the_same_expiration_keeps_it_in_the_expiry_index():
    subject = ExpiryIndex()
    subject.add(1, "/a/b")
    subject.move("/a/b", 1, 1)
    assert subject.first() == (1, "/a/b")


def test_removing_an_absent_key_from_the_expiry_index_does_nothing():
    subject = ExpiryIndex()
    subject.discard(1, "/a/b")
    assert subject.first() is None


@given(st.lists(expiring), st.lists(expiring), st.sampled_from(["/a", "/a/b", "/b"]))
@settings(max_examples=random_runs(150), deadline=None)
def test_expiry_index_behaves_like_a_sorted_list_under_random_operations(
    initial, steps, gone
):
    model = {path: instant for _, instant, path in initial}
    subject = ExpiryIndex()
    for path, instant in model.items():
        subject.add(instant, path)
    for adding, instant, path in steps:
        if adding and path in model:
            subject.move(path, model[path], instant)
            model[path] = instant
        elif adding:
            model[path] = instant
            subject.move(path, None, instant)
        else:
            if model.get(path) == instant:
                del model[path]
                subject.move(path, instant, None)
            subject.discard(instant, path)
        check_expiries(subject, model)
    thrown = subject.discard_subtree(gone)
    lost = [path for path in model if path.startswith(gone + "/")]
    assert sum(len(group) for group in thrown) == len(lost)
    for path in lost:
        del model[path]
    check_expiries(subject, model)
    while (first := subject.first()) is not None:
        assert model.pop(first[1]) == first[0]
        subject.discard(*first)
        check_expiries(subject, model)
    assert model == {}


def check_expiries(subject, model):
    ordered_model = sorted((instant, path) for path, instant in model.items())
    assert subject.first() == (ordered_model[0] if ordered_model else None)
    assert len(subject) == len(model)
    for time_ns in range(6):
        due = sum(1 for instant, _ in ordered_model if instant <= time_ns)
        assert subject.count_expired(time_ns, limit=99) == due
        assert subject.count_expired(time_ns, limit=2) == min(due, 2)


@pytest.mark.source_only("patches compiled code")
def test_a_removed_directory_is_freed_in_small_steps(monkeypatch):
    import weakref

    class Noted(Directory):
        __slots__ = ("__weakref__",)

    subject = Subject()
    for number in range(3_000):
        subject.set(f"/d/{number}", "1", expiration_ns=NOW + number)
    subject.set("/d/sub/x", "1")
    disposal = subject.v2._store.disposal
    monkeypatch.setattr("kvd.store.v2.machine.FREED_AT_PUBLISH", 0)
    below = Noted(created=1, modified=1, expiration_ns=None, epoch=0)
    seen = weakref.ref(below)
    subject.v2._store.get_parent_for_write("/d/sub/below")[0].put("below", below)
    del below
    subject.delete("/d", recursive=True)
    assert len(disposal) > 0
    assert subject.v2._store.expiries.first() is None
    iterations = 0
    while disposal:
        subject.set("/k", f"{iterations}")
        iterations += 1
    assert 5 < iterations < 200
    assert seen() is None
    subject.set("/d/1", "again")
    assert subject.keys("/d") == ["/d/1"]


def test_deleted_directory_is_freed_in_the_steps_that_publish_watch_events():
    subject = Subject()
    for number in range(3_000):
        subject.set(f"/d/{number}", "1")
    subject.delete("/d", recursive=True)
    for _ in range(20):
        subject.v2.publish()
    assert len(subject.v2._store.disposal) == 0
