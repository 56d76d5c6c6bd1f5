"""The functions with which a template reads the keys of one revision."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import cache
from typing import Final

from kvd.base.key_tree import (
    EMPTY_OBJECT,
    ESCAPED_SLASH,
    Node,
    document_path,
    is_placeholder,
    key_tree,
    unescape,
)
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
lazy from kvd.client.recipes.instance import DrainMarker, parse_instance

_REQUIRED: Final = sentinel("_REQUIRED")
_ESCAPED: Final = ESCAPED_SLASH.encode()
_ADD_ELSE: Final = ", and so does an else in the loop over its instances"


class BadKey(CommandError):
    """
    A template cannot read a key or a prefix.

    The template may have built the key from a stored value, which can be secret. The
    key is kept apart from the message, so that it can be masked before it is printed.

    :param form: the message, with ``{}`` in place of the key.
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
    :param is_empty_object: takes a prefix without keys, and returns whether it is
        stored as an empty object. The placeholder key of such an object lies outside
        the prefix, so it was not read with the other keys.
    :ivar omitted: maps each key that a template function left out of its result to the
        reason.
    :ivar services: maps each prefix that was passed to :meth:`instances` to the keys of
        its instances.
    :ivar optional: the prefixes in ``services`` for which the template accepts an empty
        list of instances.
    :ivar skipped: the keys of instances that :meth:`instances` must leave out. The
        caller sets this to find and exclude the instances that make the output invalid.
    """

    def __init__(
        self,
        values: Mapping[bytes, bytes],
        prefixes: Sequence[str],
        *,
        allows_empty: bool,
        is_empty_object: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._values = values
        self._sorted = sorted(values)
        self._prefixes = tuple(prefixes)
        self._allows_empty = allows_empty
        self._is_empty_object = cache(is_empty_object)
        self._without_keys = [it for it in prefixes if not self._under(it)]
        self._spellings = _spellings(to_text(it) for it in values if _ESCAPED in it)
        # A search for bad instances renders the same keys many times.
        self._instances: dict[str, dict[str, object]] = {}
        self.omitted: dict[str, str] = {}
        self.services: dict[str, list[str]] = {}
        self.optional: set[str] = set()
        self.skipped: AbstractSet[str] = frozenset()

    def names(self) -> Iterable[str]:
        """Return the prefixes and the keys, without their values."""
        return (*self._prefixes, *map(to_text, self._sorted))

    def reject_empty_prefixes(self) -> None:
        """:raises EmptyPrefix: if one has no keys, and was not read as a service."""
        for prefix in self._without_keys:
            if not any(it.startswith(prefix) for it in self.services):
                self._require_keys(prefix)

    def value(self, key: str, default: object = _REQUIRED) -> object:
        """Return a key's value, or the default if there is one."""
        self._require_keys(key := self._require_read(text(key)))
        # An invalid default must not go unnoticed while the key exists.
        fallback = default if default is _REQUIRED else as_stored(default)
        if (stored := self._find(key)) is not None:
            return Text(stored_text(stored), key)
        if fallback is _REQUIRED:
            error = BadKey("the key {} does not exist", key)
            # Jinja only calls exc, although its annotation demands a class.
            return Missing(key, exc=lambda _: error)  # type: ignore[arg-type]
        return fallback

    def items(self, prefix: str, default: object = _REQUIRED) -> object:
        """Return the sorted names, relative to the prefix, with their values."""
        prefix = self._directory(prefix)
        if (texts := self._read_directory(prefix)) is None:
            return self._if_absent(prefix, default, [])
        pairs = []
        for name, it in texts.items():
            if it == EMPTY_OBJECT:
                self.omitted[prefix + name] = "is an empty object"
            else:
                pairs.append((document_path(name), Text(it, prefix + name)))
        if self._spellings:  # Otherwise the names are the keys, which are sorted.
            pairs.sort(key=lambda pair: to_bytes(pair[0]))
        return pairs

    def tree(self, prefix: str, default: object = _REQUIRED) -> object:
        """Return the same values as nested objects."""
        prefix = self._directory(prefix)
        if (texts := self._read_directory(prefix)) is None:
            return self._if_absent(prefix, default, Fields())
        return _nested(prefix, key_tree(texts))

    def instances(self, prefix: str, default: object = _REQUIRED) -> object:
        """Return the instances of a service, as the registry recipe reads them."""
        prefix = self._directory(prefix)
        if (found := self._instances.get(prefix)) is None:
            found = self._instances[prefix] = self._read_instances(prefix)
        listed = [it for key, it in found.items() if key not in self.skipped]
        if self._allows_empty or default is not _REQUIRED:
            self.optional.add(prefix)
        elif not listed:
            self._require_keys(prefix, _ADD_ELSE)
            form = "{} has no instances; --allow-empty accepts that"
            raise BadKey(form + _ADD_ELSE, prefix)
        self.services[prefix] = [*found]
        return listed or ([] if default is _REQUIRED else default)

    def _read_instances(self, prefix: str) -> dict[str, object]:
        found: dict[str, object] = {}
        for key in map(to_text, self._under(prefix)):
            name, value = key.removeprefix(prefix), self._values[to_bytes(key)]
            if "/" in name or DrainMarker.parse(value):
                continue
            if it := parse_instance(name, value):
                metadata = Fields(mark(dict(it.metadata), key))
                found[key] = {"id": it.id, "address": it.address, "metadata": metadata}
            else:
                self.omitted[key] = "is not an instance"
        return found

    def _find(self, key: str) -> bytes | None:
        """Return the value of a key, which may be spelled as ``items`` prints it."""
        stored = self._values.get(to_bytes(key))
        if stored is None and (other := self._spellings.get(unescape(key))):
            return self._values.get(to_bytes(other))
        return stored

    def _read_directory(self, prefix: str) -> dict[str, str] | None:
        """Return its texts, or None if it has neither keys nor a placeholder."""
        self._require_keys(prefix)
        start = len(to_bytes(prefix))
        texts = {
            to_text(key[start:]): stored_text(self._values[key])
            for key in self._under(prefix)
        }
        # Without --allow-empty, only a placeholder lets an empty --prefix get here.
        exists = (
            texts
            or is_placeholder(self._find(prefix[:-1]) or b"")
            or (prefix in self._without_keys and not self._allows_empty)
        )
        return texts if exists else None

    def _if_absent(self, prefix: str, default: object, empty: object) -> object:
        if default is not _REQUIRED:
            return default
        if self._allows_empty:
            return empty
        raise BadKey("{} has no keys; pass a default, or --allow-empty", prefix)

    def _directory(self, name: str) -> str:
        """Return the prefix of a directory's keys, however its slashes are spelled."""
        prefix = self._require_read(text(name).removesuffix("/") + "/")
        other = self._spellings.get(unescape(prefix))
        return other if other and not self._under(prefix) else prefix

    def _require_read(self, key: str) -> str:
        if not key.startswith(self._prefixes):
            raise BadKey("{} is outside every --prefix", key)
        return key

    def _require_keys(self, key: str, advice: str = "") -> None:
        """Fail within a prefix without keys. A default is not for the loss of all."""
        for prefix in () if self._allows_empty else self._without_keys:
            if key.startswith(prefix) and not self._is_empty_object(prefix):
                raise EmptyPrefix(prefix, advice)

    def _under(self, prefix: str) -> list[bytes]:
        """Return the keys under a prefix, which ends with a slash."""
        bounds = to_bytes(prefix), to_bytes(prefix[:-1] + "0")  # 0 follows the slash.
        first, end = (bisect_left(self._sorted, it) for it in bounds)
        return self._sorted[first:end]


def _spellings(keys: Iterable[str]) -> dict[str, str]:
    """Return keys and their directories' prefixes, by their paths in the document."""
    found = {}
    for key in keys:
        path = key
        while path and unescape(path) not in found:
            found[unescape(path)] = path
            path = path[: path.rfind("/", 0, -1) + 1]
    return found


def _nested(prefix: str, node: Node) -> object:
    if not node.is_value:
        return Fields({n: _nested(prefix, node.below[n]) for n in sorted(node.below)})
    if node.below:
        form = "{} is both a key and a directory; use items, or delete one of them"
        raise BadKey(form, prefix + node.path[:-1])
    return Text(node.text or "", prefix + node.path[:-1])
