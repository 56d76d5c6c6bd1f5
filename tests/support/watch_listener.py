"""A listener for tests that watch the v3 store directly."""

from collections.abc import Callable

import attrs


@attrs.frozen
class Listener:
    """A ``WatchListener`` made of functions. By default, it accepts everything."""

    on_changes: Callable[[list[bytes], int], bool] = lambda _changes, _revision: True
    on_compacted: Callable[[], object] = lambda: None
    on_failed: Callable[[], object] = lambda: None
