"""
Chooses how many keys to request for each page of a v3 range, for kvctl and the client.

A request can limit only the number of keys, whose values may have a few bytes or
megabytes. Each page therefore serves as a sample for the next. This module is sans-IO.
"""

from typing import Final

_GROWTH: Final = 4
_FIELDS_BYTES: Final = 100
"""About what a key's revisions and the names of its fields add to a response."""


class PageSize:
    """
    The size of the pages of one scan.

    :param first: the number of keys in the first page.
    :param keys_max: the maximum number of keys in a page.
    :param response_bytes: the size that a JSON response should not exceed.
    :ivar keys: the limit for the next request.
    """

    def __init__(self, first: int, keys_max: int, response_bytes: int) -> None:
        self.keys = first
        self._keys_max = keys_max
        self._response_bytes = response_bytes

    def on_page(self, count: int, content_bytes: int) -> None:
        """
        Adapt to a page that was not empty.

        :param content_bytes: the size of its ``count`` keys and values, without base64.
        """
        page_bytes = content_bytes * 4 // 3 + count * _FIELDS_BYTES
        fitting = count * self._response_bytes // page_bytes
        self.keys = max(1, min(_GROWTH * self.keys, fitting, self._keys_max))

    def on_too_large(self) -> bool:
        """
        Start over with one key, and return False if the failed page had only one.

        The earlier pages say nothing about the values that this one has run into, and
        each further failure would cost a large download.
        """
        had_several, self.keys = self.keys > 1, 1
        return had_several
