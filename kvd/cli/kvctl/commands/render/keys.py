"""The functions with which a template reads the keys of one revision."""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import takewhile
from typing import Final

import attrs

from kvd.base.key_tree import EMPTY_OBJECT, Node, key_tree, unescape
from kvd.base.stored_text import stored_text
from kvd.base.utf8 import to_bytes, to_text
from kvd.cli.kvctl.commands.render.spelling import text
from kvd.cli.kvctl.commands.render.stored import (
    Fields,
    Missing,
    Text,
    as_stored,
    mark,
)
from kvd.cli.kvctl.errors import CommandError
lazy from kvd.client.recipes.registry import DrainMarker, parse_instance

_REQUIRED: Final = sentinel("_REQUIRED")
_ADD_ELSE: Final = ", and so does an else in the loop over its instances"


class BadKey(CommandError):
    """
    A key or prefix cannot be read. The template may have made it of a value.

    :param form: the message, with ``{}`` for the key.
    """

    def __init__(self, form: str, key: str) -> None:
        super().__init__(form.format(key))
        self.form, self.key = form, key


class EmptyPrefix(Exception):
    """A ``--prefix`` has no keys, so it may be misspelled, or have been wiped."""

    def __init__(self, prefix: str, advice: str = "") -> None:
        super().__init__(prefix)
        self.prefix, self.advice = prefix, advice


class Keys:
    """
    The keys of one revision, as a template sees them.

    :param prefixes: the prefixes that were read.
    :param allows_empty: True to accept a prefix without keys.
    :ivar unreadable: the keys that :meth:`instances` has skipped.
    :ivar services: the keys of the instances under each prefix that it was called with.
    :ivar skipped: the keys of instances that it must leave out.
    """

    def __init__(
        self,
        values: Mapping[bytes, bytes],
        prefixes: Sequence[str],
        *,
        allows_empty: bool,
    ) -> None:
        self._values = values
        self._sorted = sorted(values)
        # A template names a key by the document's path, as items prints it.
        self._escaped = {
            unescape(to_text(key)): it for key, it in values.items() if b"%2F" in key
        }
        self._prefixes = tuple(prefixes)
        self._allows_empty = allows_empty
        self._empty = [it for it in prefixes if not (allows_empty or self._under(it))]
        self.unreadable: set[str] = set()
        self.services: dict[str, list[str]] = {}
        self.skipped: AbstractSet[str] = frozenset()

    def names(self) -> Iterable[str]:
        """Return the prefixes and the keys, without their values."""
        return (*self._prefixes, *map(to_text, self._sorted))

    def reject_empty_prefixes(self) -> None:
        """:raises EmptyPrefix: if one has no keys, and was not read as a service."""
        for prefix in self._empty:
            if not any(it.startswith(prefix) for it in self.services):
                raise EmptyPrefix(prefix)

    def value(self, key: str, default: object = _REQUIRED) -> object:
        """Return a key's value, or the default if there is one."""
        self._require_keys(key := self._require_read(text(key)))
        # An invalid default must not go unnoticed while the key exists.
        missing = (
            Missing(key, exc=lambda _: BadKey("the key {} does not exist", key))  # type: ignore[arg-type]
            if default is _REQUIRED
            else as_stored(default)
        )
        stored = self._values.get(to_bytes(key), self._escaped.get(key))
        return missing if stored is None else Text(stored_text(stored), key)

    def items(self, prefix: str, default: object = _REQUIRED) -> object:
        """Return the sorted names, relative to the prefix, with their values."""
        prefix = self._directory(prefix)
        if (root := self._read_tree(prefix)) is None:
            return self._if_absent(prefix, default, [])
        leaves = sorted(root.leaves(), key=lambda it: to_bytes(it[0]))
        return [(name, _text(prefix, it)) for name, it in leaves if it.is_value]

    def tree(self, prefix: str, default: object = _REQUIRED) -> object:
        """Return the same values as nested objects."""
        prefix = self._directory(prefix)
        if (root := self._read_tree(prefix)) is None:
            return self._if_absent(prefix, default, Fields())
        return _nested(prefix, root)

    def instances(self, prefix: str, default: object = _REQUIRED) -> object:
        """Return the instances of a service, as the registry recipe reads them."""
        prefix, found = self._directory(prefix), {}
        for key in map(to_text, self._under(prefix)):
            if "/" not in (name := key.removeprefix(prefix)):
                if DrainMarker.parse(value := self._values[to_bytes(key)]):
                    continue
                if instance := parse_instance(name, value):
                    metadata = Fields(mark(dict(instance.metadata), key))
                    found[key] = attrs.asdict(instance) | {"metadata": metadata}
                else:
                    self.unreadable.add(key)
        if not (found or self._allows_empty or default is not _REQUIRED):
            self._require_keys(prefix, _ADD_ELSE)
            form = "{} has no instances; --allow-empty accepts that"
            raise BadKey(form + _ADD_ELSE, prefix)
        self.services[prefix] = [*found]
        listed = [it for key, it in found.items() if key not in self.skipped]
        return listed or ([] if default is _REQUIRED else default)

    def _read_tree(self, prefix: str) -> Node | None:
        """Return a directory, or None if it has neither keys nor a placeholder."""
        self._require_keys(prefix)
        texts = {
            to_text(key).removeprefix(prefix): stored_text(self._values[key])
            for key in self._under(prefix)
        }
        own = stored_text(self._values.get(to_bytes(prefix[:-1]), b""))
        return key_tree(texts) if texts or own == EMPTY_OBJECT else None

    def _if_absent(self, prefix: str, default: object, empty: object) -> object:
        if default is not _REQUIRED:
            return default
        if self._allows_empty:
            return empty
        raise BadKey("{} has no keys; pass a default, or --allow-empty", prefix)

    def _directory(self, prefix: str) -> str:
        return self._require_read(text(prefix).removesuffix("/") + "/")

    def _require_read(self, key: str) -> str:
        if not key.startswith(self._prefixes):
            raise BadKey("{} is outside every --prefix", key)
        return key

    def _require_keys(self, key: str, advice: str = "") -> None:
        """A default is for one missing setting, and not for the loss of all."""
        for prefix in filter(key.startswith, self._empty):
            raise EmptyPrefix(prefix, advice)

    def _under(self, prefix: str) -> list[bytes]:
        start = to_bytes(prefix)
        positions = range(bisect_left(self._sorted, start), len(self._sorted))
        following = (self._sorted[position] for position in positions)
        return list(takewhile(lambda key: key.startswith(start), following))


def _text(prefix: str, node: Node) -> Text:
    return Text(node.text or "", prefix + node.path[:-1])


def _nested(prefix: str, node: Node) -> object:
    if not node.is_value:
        return Fields({n: _nested(prefix, node.below[n]) for n in sorted(node.below)})
    if node.below:
        form = "{} is both a key and a directory; use items, or delete one of them"
        raise BadKey(form, prefix + node.path[:-1])
    return _text(prefix, node)
