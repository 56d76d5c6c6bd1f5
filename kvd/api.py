"""
The public interface for running a member or a proxy inside an application.

See also :mod:`kvd.embedding` and :mod:`kvd.client`. Internal modules of the ``kvd``
package may change between releases.
"""

from kvd.base.process.clock import use_monotonic_clock
from kvd.base.process.exit_status import ExitStatus
from kvd.base.process.host import Embedded
from kvd.base.process.standalone import Standalone
from kvd.errors import ConfigError, InvariantViolated, KvdError, StorageError
from kvd.server.options.keywords import Config
from kvd.server.options.load import Loaded, load
from kvd.server.proxy.service import ProxyService
from kvd.server.service import KvdService

__all__ = [
    "Config",
    "ConfigError",
    "Embedded",
    "ExitStatus",
    "InvariantViolated",
    "KvdError",
    "KvdService",
    "Loaded",
    "Standalone",
    "ProxyService",
    "StorageError",
    "load",
    "use_monotonic_clock",
]
