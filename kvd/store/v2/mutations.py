"""The write operations of the v2 store, following etcd's semantics."""

from typing import Final

from kvd.errors import Cause, ErrorCode, RequestError
from kvd.store.v2.commands import Command, Op
from kvd.store.v2.events import Event, NodeView
from kvd.store.v2.expiry import expiration_for_new_node
from kvd.store.v2.history import HistoryEvent, event_size
from kvd.store.v2.store import Store, expiration_of, key_node_view, node_view
from kvd.store.v2.text import Value, as_bytes
from kvd.store.v2.tree import (
    Directory,
    File,
    Node,
    decode_file_node,
    encode_file_node,
    file_value,
    has_value,
    view_if_long_value,
)

type MutationResult = Event | RequestError

IMPORTED_INDEX_MAX: Final = 1 << 52
"""
The highest modified index that a node imported from another cluster may have.

All members must enforce the same limit, so changing it needs a new feature level.
"""


def set_(store: Store, command: Command, time_ns: int) -> MutationResult:
    """Create or replace the node at a path. An existing directory is an error."""
    stats = store.stats
    path = command.path
    if path == "/":
        stats.sets_fail += 1
        return RequestError(ErrorCode.ROOT_READ_ONLY, "/", store.index)
    value = as_bytes(command.value)
    try:
        if command.refresh:
            kept = store.find(path)
            value = b"" if isinstance(kept, Directory) else file_value(kept)
        parent, name = store.get_parent_for_write(path)
    except RequestError as error:
        stats.sets_fail += 1
        return error
    old = parent.get(name)
    if isinstance(old, Directory):
        stats.sets_fail += 1
        return RequestError(ErrorCode.NOT_A_FILE, path, store.index)
    prev = None
    if old is not None:
        prev = key_node_view(path, old)
    old_expiration = None if prev is None else prev.expiration_ns
    node, file = _insert_node(store, parent, name, command, value, old, old_expiration)
    stats.sets_success += 1
    index = store.index + 1
    event = Event("set", node, prev, index, command.refresh, time_ns)
    return _record_event(store, event, file, old)


def create(store: Store, command: Command, time_ns: int) -> MutationResult:
    """Create a node, failing if the path already exists."""
    if command.path == "/":
        store.stats.creates_fail += 1
        return RequestError(ErrorCode.ROOT_READ_ONLY, "/", store.index)
    return _create_node(store, command, time_ns)


def create_in_order(store: Store, command: Command, time_ns: int) -> MutationResult:
    """Create a node in a directory, named after the operation's etcd index."""
    above = "" if command.path == "/" else command.path
    named = command._replace(path=f"{above}/{store.index + 1:020d}")
    return _create_node(store, named, time_ns)


def _create_node(store: Store, command: Command, time_ns: int) -> MutationResult:
    stats = store.stats
    path = command.path
    try:
        parent, name = store.get_parent_for_write(path)
    except RequestError as error:
        stats.sets_fail += 1
        stats.creates_fail += 1
        stats.creates_through_file += 1
        return error
    if parent.get(name) is not None:
        stats.creates_fail += 1
        return RequestError(ErrorCode.KEY_EXISTS, path, store.index)
    node, file = _insert_node(
        store, parent, name, command, as_bytes(command.value), None, None
    )
    stats.creates_success += 1
    event = Event("create", node, None, store.index + 1, False, time_ns)
    return _record_event(store, event, file, None)


def _insert_node(
    store: Store,
    parent: Directory,
    name: str,
    command: Command,
    value: Value,
    old: File | None,
    old_expiration: int | None,
) -> tuple[NodeView, File | None]:
    """
    Insert a new node into the tree, in place of the key ``old`` if there is one.

    :returns: the node as clients see it, and its encoded form (None for a directory).
    """
    path = command.path
    index = store.index + 1
    expiration = expiration_for_new_node(command.expiration_ns)
    shown = file = None
    if command.dir:
        directory = Directory(
            created=index, modified=index, expiration_ns=expiration, epoch=store.epoch
        )
        parent.put(name, directory)
        store.account(name, old, directory)
    else:
        file = encode_file_node(
            value, created=index, modified=index, expiration_ns=expiration
        )
        shown = view_if_long_value(file, value)
        parent.put(name, file)
        store.account(name, old, file)
    store.expiries.move(path, old_expiration, expiration)
    view = NodeView(path, shown, command.dir, expiration, None, index, index)
    return view, file


def would_erase_a_value(store: Store, command: Command) -> bool:
    """Return whether a command for a directory would update a key to no value."""
    is_update = command.op is Op.UPDATE or command.op is Op.COMPARE_AND_SWAP
    if not is_update or command.value or command.refresh:
        return False
    try:
        return not isinstance(store.find(command.path), Directory)
    except RequestError:
        return False


def update(store: Store, command: Command, time_ns: int) -> MutationResult:
    """
    Update the value and TTL of an existing node.

    For a directory, only the TTL changes. As in etcd, the event shows a new modified
    index, but the directory keeps its old one.
    """
    stats = store.stats
    path = command.path
    if path == "/":
        stats.updates_success += 1
        return RequestError(ErrorCode.ROOT_READ_ONLY, "/", store.index)
    try:
        old = store.find(path)
    except RequestError as error:
        stats.updates_fail += 1
        return error
    stats.updates_success += 1
    if not isinstance(old, Directory):
        return _update_file(store, "update", command, time_ns, old)
    if command.value:
        return RequestError(ErrorCode.NOT_A_FILE, path, store.index)
    index = store.index + 1
    expiration = command.expiration_ns
    prev = node_view(path, old)
    parent, name = store.get_parent_for_write(path)
    directory = old
    if directory.epoch != store.epoch:
        directory = directory.clone(store.epoch)
        parent.put(name, directory)
    store.expiries.move(path, old.expiration_ns, expiration)
    directory.expiration_ns = expiration
    node = NodeView(path, None, True, expiration, None, index, directory.created)
    event = Event("update", node, prev, index, command.refresh, time_ns)
    return _record_event(store, event, None, None)


def compare_and_swap(store: Store, command: Command, time_ns: int) -> MutationResult:
    """Update a key if its value and modified index match the client's conditions."""
    stats = store.stats
    path = command.path
    if path == "/":
        stats.compare_and_swaps_success += 1
        return RequestError(ErrorCode.ROOT_READ_ONLY, "/", store.index)
    try:
        old = store.find(path)
    except RequestError as error:
        stats.compare_and_swaps_fail += 1
        return error
    if isinstance(old, Directory):
        stats.compare_and_swaps_fail += 1
        return RequestError(ErrorCode.NOT_A_FILE, path, store.index)
    differs = _compare_failure_cause(command, old)
    if differs:
        stats.compare_and_swaps_fail += 1
        return RequestError(ErrorCode.COMPARE_FAILED, differs, store.index)
    stats.compare_and_swaps_success += 1
    return _update_file(store, "compareAndSwap", command, time_ns, old)


def delete(store: Store, command: Command, time_ns: int) -> MutationResult:
    """Delete a key, an empty directory, or a whole subtree if ``recursive`` is set."""
    stats = store.stats
    path = command.path
    if path == "/":
        stats.deletes_success += 1
        return RequestError(ErrorCode.ROOT_READ_ONLY, "/", store.index)
    try:
        old = store.find(path)
    except RequestError as error:
        stats.deletes_fail += 1
        return error
    if isinstance(old, Directory) and not command.recursive:
        code = ErrorCode.DIRECTORY_NOT_EMPTY if command.dir else ErrorCode.NOT_A_FILE
        if not command.dir or len(old):
            stats.deletes_fail += 1
            return RequestError(code, path, store.index)
    stats.deletes_success += 1
    return _remove_node(store, "delete", path, old, time_ns)


def compare_and_delete(store: Store, command: Command, time_ns: int) -> MutationResult:
    """Delete a key if its value and modified index match the client's conditions."""
    stats = store.stats
    path = command.path
    try:
        old = store.find(path)
    except RequestError as error:
        stats.compare_and_deletes_fail += 1
        return error
    stats.compare_and_deletes_success += 1
    if isinstance(old, Directory):
        return RequestError(
            ErrorCode.NOT_A_FILE, "" if path == "/" else path, store.index
        )
    differs = _compare_failure_cause(command, old)
    if differs:
        return RequestError(ErrorCode.COMPARE_FAILED, differs, store.index)
    return _remove_node(store, "compareAndDelete", path, old, time_ns)


def expire(store: Store, command: Command, time_ns: int) -> tuple[Event, ...]:
    """
    Remove the nodes that have expired by the command's time, earliest first.

    Ties are ordered by path. A directory is removed with its subtree, as one event.
    """
    cutoff = command.expiration_ns
    events: list[Event] = []
    while cutoff is not None and (not command.limit or len(events) < command.limit):
        due = store.expiries.first()
        if due is None:
            break
        expiration, path = due
        if expiration > cutoff:
            break
        store.stats.expirations += 1
        event = _remove_node(store, "expire", path, store.find(path), time_ns)
        events.append(event)
        if store.on_expired is not None:
            store.on_expired(event)
    return tuple(events)


def import_node(store: Store, command: Command, time_ns: int) -> MutationResult:
    """
    Store a node from another cluster, keeping its created and modified indexes.

    The event history is discarded, and watchers receive no event for the node.
    """
    path, modified = command.path, command.prev_index
    created = int.from_bytes(as_bytes(command.prev_value or b""), "big")
    if path == "/":
        return RequestError(ErrorCode.ROOT_READ_ONLY, "/", store.index)
    if not 0 < created <= modified <= IMPORTED_INDEX_MAX:
        cause = "expected 0 < createdIndex <= modifiedIndex <= 2^52"
        return RequestError(ErrorCode.INVALID_FIELD, cause, store.index)
    try:
        parent, name = store.get_parent_for_write(path, created)
    except RequestError as error:
        return error
    old = replaced = parent.get(name)
    expiration = expiration_for_new_node(command.expiration_ns)
    if isinstance(old, Directory) and not command.dir:
        return RequestError(ErrorCode.NOT_A_FILE, path, store.index)
    store.expiries.move(path, None if old is None else expiration_of(old), expiration)
    node: Node
    if command.dir:
        if not isinstance(old, Directory):
            old = Directory(created=created, modified=modified, epoch=store.epoch)
        node = old if old.epoch == store.epoch else old.clone(store.epoch)
        node.created, node.modified, node.expiration_ns = created, modified, expiration
    else:
        value = as_bytes(command.value)
        node = encode_file_node(
            value, created=created, modified=modified, expiration_ns=expiration
        )
    parent.put(name, node)
    store.account(name, replaced, node)
    store.skip_to_index(max(store.index + 1, modified))
    view = NodeView(path, None, command.dir, expiration, None, modified, created)
    return Event("import", view, None, store.index, False, time_ns)


def _update_file(
    store: Store, action: str, command: Command, time_ns: int, old: File
) -> Event:
    """Replace a key's value and TTL, keeping its ``createdIndex``."""
    path = command.path
    index = store.index + 1
    old_value, created, modified, old_expiration = decode_file_node(old)
    value = old_value if command.refresh else as_bytes(command.value)
    expiration = command.expiration_ns
    parent, name = store.get_parent_for_write(path)
    file = encode_file_node(
        value, created=created, modified=index, expiration_ns=expiration
    )
    parent.put(name, file)
    store.account(name, old, file)
    store.expiries.move(path, old_expiration, expiration)
    event = Event(
        action,
        NodeView(
            path,
            view_if_long_value(file, value),
            False,
            expiration,
            None,
            index,
            created,
        ),
        NodeView(path, old_value, False, old_expiration, None, modified, created),
        index,
        command.refresh,
        time_ns,
    )
    return _record_event(store, event, file, old)


def _remove_node(
    store: Store, action: str, path: str, old: Node, time_ns: int
) -> Event:
    index = store.index + 1
    prev = node_view(path, old)
    node = NodeView(path, None, prev.dir, None, None, index, prev.created_index)
    event = Event(action, node, prev, index, False, time_ns)
    parent, name = store.get_parent_for_write(path)
    parent.remove(name)
    store.account(name, old, None)
    store.hub.notify_removal(event, old)
    store.dispose_removed_node(path, old)
    return _record_event(
        store, event, None, None if isinstance(old, Directory) else old
    )


def _encode_node_without_value(view: NodeView) -> File:
    """Encode a directory or a deleted node for the event history."""
    return encode_file_node(
        b"",
        created=view.created_index,
        modified=view.modified_index,
        expiration_ns=view.expiration_ns,
    )


def _record_event(
    store: Store, event: Event, file: File | None, old: File | None
) -> Event:
    """
    Add an event to the history, and queue it for the watchers.

    :param file: the new encoded node, or None for a directory or a deletion.
    :param old: the previous encoded node, or None if it was a directory or absent.
    """
    node, prev = event.node, event.prev
    store.index = event.etcd_index
    if file is None:
        file = _encode_node_without_value(node)
    if old is None and prev is not None:
        old = _encode_node_without_value(prev)
    was_dir = prev is not None and prev.dir
    key = node.key
    weight = event_size(key, file, old)
    recorded = HistoryEvent(
        event.action,
        key,
        file,
        old,
        node.dir,
        was_dir,
        event.refresh,
        event.time_ns,
        weight,
    )
    store.history.append(recorded)
    if not event.refresh:
        store.hub.notify(event)
    return event


def _compare_failure_cause(command: Command, old: File) -> Cause:
    """
    Return the ``cause`` of etcd's "Compare failed" error, or empty if the key matches.
    """
    value, _, modified, _ = decode_file_node(old)
    given = as_bytes(command.prev_value or b"")
    differs: Cause = ()
    if given and not has_value(old, given):
        differs = (b"[", given, b" != ", value, b"]")
    if command.prev_index and command.prev_index != modified:
        indexes = b"[%d != %d]" % (command.prev_index, modified)
        differs += (b" ", indexes) if differs else (indexes,)
    return differs
