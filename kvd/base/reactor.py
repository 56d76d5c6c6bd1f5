"""A type alias for a full-featured Twisted reactor."""

from typing import Any

# The alias is Any, because a reactor provides many interfaces and no one type covers
# them all.
type Reactor = Any
