"""The operation counters of ``/v2/stats/store``, counted exactly as etcd does."""

# The counters, in etcd's order. Gets are counted only on the member that serves them.
# The other counters are the same on every member, and are stored in snapshots.
LOCAL = ("gets_success", "gets_fail")
REPLICATED = (
    "sets_success",
    "sets_fail",
    "deletes_success",
    "deletes_fail",
    "updates_success",
    "updates_fail",
    "creates_success",
    "creates_fail",
    "compare_and_swaps_success",
    "compare_and_swaps_fail",
    "compare_and_deletes_success",
    "compare_and_deletes_fail",
    "expirations",
)
SHOWN = (*LOCAL, *REPLICATED, "watchers")


class StoreStats:
    """
    The v2 store's statistics. ``watchers`` is the current number of watchers.

    :ivar recursive_gets: the number of recursive gets, including failed ones.
    :ivar watch_requests: the number of watch requests, including those that were
        rejected or served from the history.
    :ivar creates_through_file: the number of creates that failed because a parent was a
        file. etcd also counts them as failed sets.
    :ivar from_snapshots: the part of each replicated counter that came from snapshots.
    """

    __slots__ = (
        *SHOWN,
        "from_snapshots",
        "creates_through_file",
        "recursive_gets",
        "watch_requests",
    )

    gets_success: int
    gets_fail: int
    sets_success: int
    sets_fail: int
    deletes_success: int
    deletes_fail: int
    updates_success: int
    updates_fail: int
    creates_success: int
    creates_fail: int
    compare_and_swaps_success: int
    compare_and_swaps_fail: int
    compare_and_deletes_success: int
    compare_and_deletes_fail: int
    expirations: int
    watchers: int

    def __init__(self) -> None:
        for name in SHOWN:
            setattr(self, name, 0)
        self.recursive_gets = 0
        self.watch_requests = 0
        self.creates_through_file = 0
        self.from_snapshots = dict.fromkeys(REPLICATED, 0)

    def count_get(self, *, ok: bool) -> None:
        """
        Count a get, including the reads that etcd makes internally, such as for auth.
        """
        if ok:
            self.gets_success += 1
        else:
            self.gets_fail += 1

    def values(self) -> tuple[int, ...]:
        """All counters in etcd's order, ``watchers`` last."""
        return tuple(getattr(self, name) for name in SHOWN)

    def replicated_counters(self) -> tuple[int, ...]:
        """
        The store counters that are equal on every member: all except those for gets.
        """
        return tuple(getattr(self, name) for name in REPLICATED)

    def restore_replicated_counters(self, counters: tuple[int, ...]) -> None:
        for name, count in zip(REPLICATED, counters, strict=True):
            self.from_snapshots[name] += count - getattr(self, name)
            setattr(self, name, count)

    def count_since_startup(self, name: str) -> int:
        """
        Return how often this process itself incremented the counter ``name``.

        Counts that were restored from snapshots are excluded.
        """
        count: int = getattr(self, name)
        return count - self.from_snapshots[name]
