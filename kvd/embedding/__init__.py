"""
In-process clients and a ``twisted.web`` resource for an embedded member.

The names exported here are stable. The submodules may change between releases.

This package is in the top layer, and may import every layer below it.

.. versionadded:: 1.0
"""

from kvd.embedding.inprocess import InProcess
from kvd.embedding.local import local_client, v3_client
from kvd.embedding.mounted import resource

__all__ = ["InProcess", "local_client", "resource", "v3_client"]
