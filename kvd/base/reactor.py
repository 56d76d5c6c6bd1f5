"""A type alias for a full-featured Twisted reactor."""

from typing import Any, TypeAlias

# Twisted's reactors provide many interfaces, and no single interface covers them all.
Reactor: TypeAlias = Any
