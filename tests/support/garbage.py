"""Finds the objects that only the garbage collector can free."""

import gc
from collections.abc import Callable


def classes_in_cycles(action: Callable[[], object]) -> set[str]:
    """
    Return the names of the classes whose objects an action leaves as cyclic garbage.

    :param action: its result stays alive, so it should return its long-lived objects,
        such as a port or a cluster.
    """
    gc.freeze()  # Hide the garbage of other tests, and keep the collection short.
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        _alive = action()
        gc.collect()
        return {type(item).__name__ for item in gc.garbage}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
