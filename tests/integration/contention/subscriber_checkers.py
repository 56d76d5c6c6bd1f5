"""
Checkers for the logs of workers that follow registries, topics and configuration.

Each checker returns one message per violation.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise

import attrs

from tests.integration.contention.record import LogEntry, RunLog

EXPIRED_SECONDS = 12.0
"""
Maximum time after a key's TTL until every running process sees that it has expired.
"""


def surviving_processes(record: RunLog) -> set[str]:
    """Return the processes that started and were not killed."""
    return {note.who for note in record.of("begun")} - set(record.killed)


# Registry


def instance_lists(record: RunLog, of: str) -> dict[str, list[LogEntry]]:
    """Return the instance lists that each process received, in order."""
    lists: dict[str, list[LogEntry]] = defaultdict(list)
    for note in record.of("list", of=of):
        lists[note.who].append(note)
    return lists


def converged(record: RunLog, of: str) -> bool:
    """True if every process had the complete list before the first one left."""
    alive = surviving_processes(record)
    left = min((note.at for note in record.of("leaves", of=of)), default=math.inf)
    ends = {
        who: sorted(note["there"])
        for who, lists in instance_lists(record, of).items()
        for note in lists
        if note.at < left
    }
    return all(ends.get(who) == sorted(alive) for who in alive)


def may_be_gone(record: RunLog, who: str, of: str, at: float) -> bool:
    """
    Return whether a process's own log shows that its key may have been absent at
    ``at``.

    Other processes may see the absence late, after the key has been recreated.
    """
    since = at - EXPIRED_SECONDS
    if who in record.killed and record.killed[who] <= at:
        return True
    if any(item.begun <= at and since <= item.over for item in record.stalls_of(who)):
        return True
    words = record.of("lost", "leaves", of=of)
    return any(note.who == who and since <= note.at <= at for note in words)


def precedes_registration(record: RunLog, who: str, listing: LogEntry) -> bool:
    """
    Return whether a list is older than the key that a process's ``register()`` kept.

    An attempt whose response is lost is undone and repeated, and lists show both steps.
    """
    notes = record.of("registered", of=listing["of"])
    return any(note.who == who and listing["index"] < note["index"] for note in notes)


def check_instance_lists(record: RunLog, of: str, ttl: float) -> list[str]:
    """
    Check the instance lists that the processes received.

    Dead processes must disappear in time, and processes that believe they are
    registered must be listed. No list may be delivered twice in a row, and all final
    lists must be correct.
    """
    problems = []
    for who, lists in instance_lists(record, of).items():
        for before, after in pairwise(lists):
            if before["there"] == after["there"]:
                problems.append(f"{of}: {who} was told twice of {after}")
            problems += [
                f"{of}: {gone} is not in {after}, and does not know it"
                for gone in set(before["there"]) - set(after["there"])
                if not may_be_gone(record, gone, of, after.at)
                and not precedes_registration(record, gone, after)
            ]
        problems += _stale_instances(record, of, who, lists, ttl)
    if not converged(record, of):
        ends = {who: lists[-1] for who, lists in instance_lists(record, of).items()}
        problems.append(
            f"{of}: there are {surviving_processes(record)}, and the lists {ends}"
        )
    return problems


def _stale_instances(
    record: RunLog, of: str, who: str, lists: list[LogEntry], ttl: float
) -> Iterator[str]:
    """
    Yield a message for each dead instance that stayed in a list well beyond its TTL.
    """
    for place, note in enumerate(lists):
        later = lists[place + 1 : place + 2]
        over = later[0].at if later else record.end_of(who)
        for dead in record.killed.keys() & set(note["there"]):
            seen = record.awake(who, max(note.at, record.killed[dead]), over)
            if seen > ttl + EXPIRED_SECONDS:
                yield f"{of}: {dead} is dead, and {who} saw it for {seen} s"


# Topic


@attrs.define
class SubscriptionLog:
    """The messages and gaps that one subscription delivered."""

    who: str
    of: str
    after: int
    offsets: list[int] = attrs.field(factory=list)
    missed: list[tuple[int, int]] = attrs.field(factory=list)
    reached: int = 0

    def was_notified(self, offset: int) -> bool:
        """Return whether the message was delivered, or covered by a reported gap."""
        return offset in self.offsets or any(
            after < offset < before for after, before in self.missed
        )


def subscriptions(
    record: RunLog, of: str, by: str | None = ""
) -> Iterator[SubscriptionLog]:
    """
    Reconstruct a topic's subscriptions from the log. ``by`` selects a durable name.
    """
    open_now: dict[tuple[str, str], SubscriptionLog] = {}
    for note in record.of("listens", "heard", "missed", of=of):
        if by is not None and note["by"] != by:
            continue
        key = (note.who, note["by"])
        if note.what == "listens":
            if key in open_now:
                yield open_now[key]
            after = note["after"]
            open_now[key] = SubscriptionLog(note.who, of, after, reached=after)
        elif note.what == "heard":
            open_now[key].offsets.append(note["offset"])
            open_now[key].reached = note["offset"]
        else:
            open_now[key].missed.append((note["after"], note["before"]))
            open_now[key].reached = note["before"] - 1
    yield from open_now.values()


def published_messages(record: RunLog, of: str) -> dict[int, str]:
    """The messages that are known to have been published, by offset."""
    return {note["offset"]: note["text"] for note in record.of("said", of=of)}


def all_caught_up(record: RunLog, of: str, names: set[str]) -> bool:
    """
    Return whether every process and durable subscription received the last message.
    """
    last = max(published_messages(record, of), default=0)
    reached: dict[str, int] = defaultdict(int)
    for item in subscriptions(record, of):
        reached[item.who] = max(reached[item.who], item.reached)
    for name in names:
        for item in subscriptions(record, of, name):
            reached[name] = max(reached[name], item.reached)
    return all(reached[who] >= last for who in surviving_processes(record) | names)


def check_messages(record: RunLog, of: str) -> list[str]:
    """
    Check that subscriptions receive every later message exactly once and in order.

    Messages in a reported gap may be missing. Unpublished messages must never appear.
    """
    known = published_messages(record, of)
    tried = {note["text"] for note in record.of("saying", of=of)}
    problems = [
        f"{of}: {note} was not said"
        for note in record.of("heard", of=of)
        if note["text"] not in tried
        or known.get(note["offset"], note["text"]) != note["text"]
    ]
    for item in subscriptions(record, of, None):
        if item.offsets != sorted(set(item.offsets)):
            problems.append(f"{of}: {item.who} heard {item.offsets}")
        skipped = [
            offset
            for offset in known
            if item.after < offset <= item.reached and not item.was_notified(offset)
        ]
        if skipped and item.after:
            problems.append(f"{of}: {item.who} did not hear {sorted(skipped)}")
        problems += _skipped_since_oldest(item, skipped)
    return problems


def _skipped_since_oldest(item: SubscriptionLog, skipped: list[int]) -> Iterator[str]:
    """Check that a subscription from the oldest message skips none after its first."""
    first = min(item.offsets, default=0)
    late = [offset for offset in skipped if offset > first]
    if not item.after and late:
        yield f"{item.of}: {item.who} did not hear {late}"


def check_no_gaps(record: RunLog, of: str) -> list[str]:
    """
    Check that a topic that retains everything reports no gaps after its first message.

    A durable subscription is exempt, because it does not know how long it was stopped.
    """
    first = min(published_messages(record, of), default=0)
    return [
        f"{of}: {note} though nothing was removed"
        for note in record.of("missed", of=of, by="")
        if note["after"] >= first
    ]


def check_durable_subscription(record: RunLog, of: str, name: str) -> list[str]:
    """
    Check that a durable subscription resumes at the right position.

    It must not skip unfinished messages, or go back before the last saved position.
    """
    problems = []
    finishing = finished = None
    for note in record.of("listens", "finishing", "finished", by=name):
        if note.what == "finishing":
            finishing = note["position"]
        elif note.what == "finished":
            finished = note["position"]
        elif finishing is not None and note["after"] > finishing:
            problems.append(f"{of}: {name} skips from {finishing} to {note['after']}")
        elif finished is not None and note["after"] < finished:
            problems.append(f"{of}: {name} goes back from {finished} in {note}")
    received = list(subscriptions(record, of, name))
    offsets = {offset for item in received for offset in item.offsets}
    if received:
        reached = max(item.reached for item in received)
        started = min(item.after for item in received)
        problems += [
            f"{of}: {name} never heard {offset}"
            for offset in published_messages(record, of)
            if started < offset <= reached and offset not in offsets
        ]
    return problems


# Configuration


def check_config(record: RunLog) -> list[str]:
    """
    Check that configuration indexes increase, and that the values match each index.
    """
    writes: dict[str, list[tuple[int, str | None]]] = defaultdict(list)
    doubts: dict[str, Counter[str | None]] = defaultdict(Counter)
    for note in record.of("setting"):
        doubts[note["key"]][note["value"]] += 1
    for note in record.of("set"):
        writes[note["key"]].append((note["index"], note["value"]))
        doubts[note["key"]][note["value"]] -= 1
    for item in writes.values():
        item.sort(key=lambda write: write[0])
    problems = []
    last: dict[str, int] = {}
    for note in record.of("config"):
        if note["index"] <= last.get(note.who, -1):
            problems.append(f"{note.who} went from {last[note.who]} to {note['index']}")
        last[note.who] = note["index"]
        for key in writes.keys() | note["values"].keys():
            done = [value for at, value in writes[key] if at <= note["index"]]
            # A write with an unknown outcome may take effect at any index.
            right = {done[-1] if done else None, *+doubts[key]}
            if note["values"].get(key) not in right:
                problems.append(f"{note.who} saw {key} as none of {right} in {note}")
    return problems


def last_config(record: RunLog, who: str) -> dict[str, str]:
    """Return the last configuration that a process received."""
    return [note for note in record.of("config") if note.who == who][-1]["values"]


def config_reached(record: RunLog) -> bool:
    """Return whether every process has seen the last acknowledged write."""
    newest = max(
        (note["index"] for note in record.of("set") if note["value"]), default=0
    )
    reached = {note.who: note["index"] for note in record.of("config reached")}
    return all(reached.get(who, -1) >= newest for who in surviving_processes(record))
