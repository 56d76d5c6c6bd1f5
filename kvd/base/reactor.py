"""A type alias for a full-featured Twisted reactor."""

from typing import Any, TypeAlias

# The alias is Any, because a reactor provides many interfaces and no one type covers
# them all.
Reactor: TypeAlias = Any
