"""The type of a reactor that has to do everything that Twisted's own ones do."""

from typing import Any, TypeAlias

# Each of Twisted's reactors provides many interfaces, and no interface names them all.
Reactor: TypeAlias = Any
