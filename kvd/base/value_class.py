"""A base class for immutable value types in performance-critical code."""

from typing import ClassVar, Self


class ValueClass:
    """
    Adds equality, hashing, ``repr`` and ``_replace`` to a class with ``__slots__``.

    A subclass's ``__init__`` must take the slots in order. mypyc compiles such a class
    to a native class (``docs/design/native-build.rst``), which costs a fifth as much as
    a named tuple or an attrs class. In pure Python, all three cost about the same.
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
        # Make copy and pickle call the constructor, because the attributes of a class
        # compiled by mypyc cannot be set from outside.
        return type(self), tuple([getattr(self, name) for name in self.__slots__])

    def _replace(self, **changed: object) -> Self:
        """
        Return a copy with some fields replaced.

        :raises TypeError: a field does not exist.
        """
        fields = {name: getattr(self, name) for name in self.__slots__}
        return type(self)(**fields | changed)
