"""Builds the ``ServiceContext`` that v3 API services need, for tests."""

from __future__ import annotations

from typing import Any

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.frontend.v3.context import ServiceContext


def service_context(
    member: Any, store: Any, clock: Any, *, parts: Any = None, **options: Any
) -> ServiceContext:
    """
    Return a service context with the given configuration options.

    :param parts: replacements for the default components, by name.
    """
    usual = {
        "after_reading": AfterReading(clock),
        "wall_time_ns": lambda: 0,
        "randbelow": lambda limit: limit // 2,
    }
    config = Config(**{"quota_backend_bytes": -1, **options})
    return ServiceContext(
        config=config, member=member, store=store, clock=clock, **usual | (parts or {})
    )
