"""The types that the v2 and v3 clients share."""

from typing import TypeAlias

import attrs

Text: TypeAlias = str | bytes
"""A key or value. Strings are encoded as UTF-8, and bytes are sent unchanged."""


@attrs.frozen
class Member:
    """
    A member of the cluster. Its name is empty until it has started.

    :ivar is_learner: True if the member does not vote yet. The v2 API does not report
        this.
    """

    id: str
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False
