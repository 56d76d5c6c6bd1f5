"""A hash over everything that must be equal on all members with the same log."""

import hashlib

from kvd.store.v2.auth import AuthStore
from kvd.store.v2.text import encode_text
from kvd.store.v2.tree import Directory, expand_directory_chain


def state_of(machine):
    """
    Hash the replicated state of the v2 store or the v2 auth state machine.

    The result is independent of the order of children in memory and of the hash seed.
    """
    if isinstance(machine, AuthStore):
        return hashlib.sha256(b"".join(machine.snapshot().chunks)).digest()
    store = machine._store
    total = hashlib.sha256()
    head = (store.index, store.stats.replicated_counters(), store.history.all())
    total.update(ascii(head).encode())
    waiting = [("", store.root)]
    while waiting:
        path, kept = waiting.pop()
        node = shown = expand_directory_chain(kept)
        if isinstance(node, Directory):
            shown = (node.created, node.modified, node.expiration_ns, len(node))
            children = [item for part in node.child_dicts() for item in part.items()]
            children.sort(key=lambda item: encode_text(item[0]))
            waiting += [(f"{path}/{name}", child) for name, child in children]
        total.update(ascii((path, shown)).encode())
    return total.digest()
