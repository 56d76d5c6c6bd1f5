"""
Declares every option, and the immutable configuration that holds their values.

This package may import ``kvd.base`` and ``kvd.errors``.
"""

from kvd.config.options import BUMP_REVISION_MAX, DEFAULT_QUOTA_BYTES, Config
from kvd.config.values import TokenSigning

__all__ = ["BUMP_REVISION_MAX", "DEFAULT_QUOTA_BYTES", "Config", "TokenSigning"]
