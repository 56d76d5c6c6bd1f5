"""
Declares every option, and the immutable configuration that holds their values.

This package may import ``kvd.base`` and ``kvd.errors``.
"""

from kvd.config.options import DEFAULT_QUOTA_BYTES, Config
from kvd.config.values import TokenSigning

__all__ = ["DEFAULT_QUOTA_BYTES", "Config", "TokenSigning"]
