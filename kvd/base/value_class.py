"""The base of value classes that stand on the hot path."""

from __future__ import annotations

from typing import ClassVar, Self


class ValueClass:
    """
    Gives a class with ``__slots__`` equality, a hash, a ``repr`` and changed copies.

    A subclass has an ``__init__`` that takes the slots in their order. So written, it is a
    native class where kvd is compiled (``docs/design/compiled.rst``), and costs a fifth of
    a named tuple or an attrs class there; in the interpreter they cost about the same.
    """

    __slots__: ClassVar[tuple[str, ...]] = ()

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self):
            return NotImplemented
        return all(
            getattr(self, name) == getattr(other, name) for name in self.__slots__
        )

    def __hash__(self) -> int:
        return hash(tuple(getattr(self, name) for name in self.__slots__))

    def __repr__(self) -> str:
        shown = ", ".join(
            [f"{name}={getattr(self, name)!r}" for name in self.__slots__]
        )
        return f"{type(self).__name__}({shown})"

    def __reduce__(self) -> tuple[type[Self], tuple[object, ...]]:
        # How copies are made; the attributes of a native class cannot be set from outside.
        return type(self), tuple([getattr(self, name) for name in self.__slots__])

    def _replace(self, **changed: object) -> Self:
        """
        Copy the value with some of its fields changed.

        :raises TypeError: a field does not exist.
        """
        fields = {name: getattr(self, name) for name in self.__slots__}
        return type(self)(**fields | changed)
