"""
Configuration that is kept in the cluster, as a dictionary that follows every change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum
from types import MappingProxyType
from typing import Generic, TypeVar, cast

import attrs
from twisted.logger import Logger

from kvd.client.recipes.directory import DirectoryView, LiveDirectory, call_listener
from kvd.client.recipes.keys import LastEvent, Rooted
from kvd.client.values import Event, Node
from kvd.client.watch import Change
from kvd.deprecation import renamed

T = TypeVar("T")


class Absent(Enum):
    """
    Stands for a value that does not exist; None may be a value.

    .. versionadded:: 1.0
    """

    ABSENT = "absent"


@attrs.frozen
class Changed(Generic[T]):
    """
    A changed value, with its name.

    :ivar old: :attr:`Absent.ABSENT`: there was none.
    :ivar new: :attr:`Absent.ABSENT`: there is none now, and no default.

    .. versionadded:: 1.0
    """

    name: str
    old: T | Absent
    new: T | Absent


@attrs.frozen
class Settings(Generic[T]):
    """
    An immutable snapshot of all values, as of one index of the cluster.

    .. versionadded:: 1.0
    """

    values: Mapping[str, T]
    index: int


@renamed(refused="rejected")
class ConfigWatcher(LiveDirectory, Mapping[str, T]):
    """
    Follows the values below a directory, by name: ``/config/web/pool/size`` is
    ``pool/size``.

    Guarantees:

    * It is the directory as of one index, then as of each later change, one after the
      other; none is skipped unless history was lost, then the present state follows. No
      index is smaller than the one before, unless a restore has lowered the cluster's.
      ``settings`` holds all values of one index.
    * A value that cannot be decoded, or that is not valid, changes nothing: the last
      good one, or the default, stays; it is reported, and is in ``rejected`` until
      another one comes or the key is gone.
    * While the cluster cannot be reached the values stay as they were, and
      ``age_seconds`` is the time since they were known to be up to date.

    ::

        config = ConfigWatcher(client, "/config/web", decode=json.loads,
                               defaults={"pool/size": 4})
        await config.start()
        config["pool/size"]

    :param path: the directory; it need not be there.
    :param decode: makes a value of a text; None: the text itself. It, and ``validate``,
        refuse by raising anything.
    :param defaults: values of names that are not there, or have had no good one.
    :param validate: called with name and value of each new one.
    :param changed: called with all settings, and what changed in them; the first time
        with what differs from the defaults. What it raises is logged.
    :param rejected: called with a name and the reason; None: the name is logged.
    :param keys_max: maximum number of keys; more are not followed.
    :ivar settings: snapshot of the present values.

    .. versionadded:: 1.0
    """

    _log = Logger()

    def __init__(
        self,
        client: Rooted,
        path: str,
        *,
        decode: Callable[[str], T] | None = None,
        defaults: Mapping[str, T] | None = None,
        validate: Callable[[str, T], object] | None = None,
        changed: Callable[[Settings[T], tuple[Changed[T], ...]], object] | None = None,
        rejected: Callable[[str, str], object] | None = None,
        keys_max: int = 10_000,
    ) -> None:
        super().__init__(client, path, deep=True, nodes_max=keys_max)
        # Without ``decode``, T is str.
        self._decode = decode or cast("Callable[[str], T]", str)
        self._defaults = dict(defaults or {})
        self._validate = validate
        self._changed = changed
        self._on_rejected = rejected
        self._nodes: dict[str, Node] = {}
        self._good: dict[str, T] = {}
        self._rejected: dict[str, str] = {}
        self.settings = Settings(MappingProxyType(dict(self._defaults)), 0)

    # The mapping interface; it shows the defaults until the first state is known.

    def __getitem__(self, name: str) -> T:
        return self.settings.values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.settings.values)

    def __len__(self) -> int:
        return len(self.settings.values)

    @property
    def index(self) -> int:
        """The index of the newest change that the values have; at first, 0."""
        return self.settings.index

    @property
    def rejected(self) -> Mapping[str, str]:
        """Names whose present value is not used, with the reason."""
        return MappingProxyType(self._rejected)

    def _take(self, followed: DirectoryView, change: Change | None) -> None:
        """
        Take the state of another index, completely, before any listener is called.
        """
        before, self._nodes = self._nodes, dict(followed.nodes)
        keys: Iterable[str] = before.keys() | self._nodes.keys()
        if isinstance(change, Event) and not isinstance(change, LastEvent):
            keys = [change.node.key] if change.node.key in self._nodes else keys
        names = []
        for key in sorted(keys):
            node = self._nodes.get(key)
            if _written(node) == _written(before.get(key)):
                continue
            names.append(self._name(key))
            self._take_value(names[-1], node)
        self._publish(names, followed.index)
        for name in names:
            if name in self._rejected:
                self._report(name)

    def _take_value(self, name: str, node: Node | None) -> None:
        self._rejected.pop(name, None)
        if node is None:
            self._good.pop(name, None)
            return
        try:
            value = self._decode(node.value or "")
            if self._validate is not None:
                self._validate(name, value)
        except Exception as problem:  # noqa: BLE001 -- whatever they mean by it: no
            self._rejected[name] = f"{type(problem).__name__}: {problem}"
        else:
            self._good[name] = value

    def _publish(self, names: Iterable[str], index: int) -> None:
        values = self.settings.values
        changes = [
            Changed(name, values.get(name, Absent.ABSENT), new)
            for name in names
            if (new := self._value(name)) != values.get(name, Absent.ABSENT)
        ]
        if changes:
            values = MappingProxyType({**self._defaults, **self._good})
        self.settings = Settings(values, index)
        if changes and self._changed is not None:
            call_listener(self._changed, self.settings, tuple(changes))

    def _value(self, name: str) -> T | Absent:
        return self._good.get(name, self._defaults.get(name, Absent.ABSENT))

    def _report(self, name: str) -> None:
        if self._on_rejected is not None:
            call_listener(self._on_rejected, name, self._rejected[name])
        else:
            self._log.warn(
                "ignoring the invalid value of setting {name} under {path}",
                name=name,
                path=self._path,
            )

    def _name(self, key: str) -> str:
        return key[len(self._path.rstrip("/")) + 1 :]


def _written(node: Node | None) -> tuple[int, str | None] | None:
    """Identify a key's last write. A restored cluster may reuse an index."""
    return None if node is None else (node.modified_index, node.value)
