"""
Checks that the clients' v2 history is linearizable.

:func:`linearizable` is the general Wing and Gong search with Lowe's memoization.
:func:`check_indexes` uses the etcd index of each write to find contradictions in a
single pass.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

NOT_FOUND = 100
COMPARE_FAILED = 101
EXISTS = 105

STATES_MAX = 300_000

WRITES = frozenset(("set", "create", "update", "cas", "delete", "cad"))


class Outcome(NamedTuple):
    """
    The outcome of a request, as the client observed it.

    :ivar code: 0 for success, or etcd's error code.
    :ivar etcd_index: the store's index when the request was executed.
    :ivar modified: the key's modifiedIndex in the response, or 0.
    :ivar value: the key's value in the response.
    :ivar prev_modified, prev_value: the previous node's index and value, or 0 and None.
    """

    code: int
    etcd_index: int
    modified: int = 0
    value: str | None = None
    prev_modified: int = 0
    prev_value: str | None = None


class Operation(NamedTuple):
    """
    One request, as the client saw it.

    :ivar name: get, or one of ``WRITES``.
    :ivar returned: infinity when the outcome is unknown.
    :ivar outcome: None when unknown: it may have happened, or happen yet, or never.
    """

    client: int
    name: str
    key: str
    value: str
    compare_value: str | None
    compare_index: int
    invoked: float
    returned: float
    outcome: Outcome | None


class KeyState(NamedTuple):
    """The state of a key in the model; ``modified`` is 0 where it is unknown."""

    value: str
    modified: int


_NONE: Mapping[str, KeyState] = {}


class TooManyOrders(Exception):
    """The search exceeded ``STATES_MAX``. Use a shorter or less concurrent history."""


def linearizable(
    operations: Sequence[Operation],
    initial: Hashable,
    # the state's type depends on the model
    step: Callable[[Any, Operation], Hashable | None],
) -> bool:
    """
    Return True if a sequential order explains all outcomes and respects real time.

    :param step: returns the next state, or None if the outcome is impossible in this
        state.
    :raises TooManyOrders: the search exceeded ``STATES_MAX`` states.
    """
    todo = sorted(operations, key=lambda operation: operation.invoked)
    everything = sum(1 << i for i, op in enumerate(todo) if op.outcome is not None)
    # Each item holds a bit mask of linearized operations, the resulting state, the
    # first remaining operation, and the state without the last operation if that has an
    # unknown outcome.
    stack: list[tuple[int, Hashable, int, Hashable | None]] = [(0, initial, 0, None)]
    tried: set[tuple[int, Hashable]] = set()
    while stack:
        done, state, first, undone = stack.pop()
        if done & everything == everything:
            return True
        while done >> first & 1:
            first += 1
        for i in _candidates(todo, done, first):
            following = step(state, todo[i])
            is_unknown = todo[i].outcome is None
            # An unknown operation may never happen, so use only those that matter.
            if following is None or (is_unknown and following == state):
                continue
            if undone is not None and step(undone, todo[i]) == following:
                continue
            place = (done | 1 << i, following)
            if place not in tried:
                if len(tried) >= STATES_MAX:
                    raise TooManyOrders(f"no verdict after {STATES_MAX} states")
                tried.add(place)
                stack.append((*place, first, state if is_unknown else None))
    return False


def _candidates(todo: Sequence[Operation], done: int, first: int) -> list[int]:
    """Return the operations that may come next, the most promising one last."""
    earliest = math.inf
    choices: list[tuple[float, int]] = []
    for i in range(first, len(todo)):
        operation = todo[i]
        if operation.invoked > earliest:
            break
        if not done >> i & 1:
            choices.append((operation.returned, i))
            earliest = min(earliest, operation.returned)
    return [i for _, i in sorted(choices, reverse=True)]


def step_key(state: KeyState | str, operation: Operation) -> KeyState | str | None:
    """
    The model of one v2 key that is never a directory and has no TTL.

    The state is ``""`` where there is no such key.
    """
    outcome = operation.outcome
    present = None if isinstance(state, str) else state
    if outcome is None:
        return _step_unknown(state, present, operation)
    if outcome.code:
        rejected = _may_fail_with(present, operation, outcome.code)
        return state if rejected else None
    if operation.name == "get":
        shown = KeyState(outcome.value or "", outcome.modified)
        return shown if present is not None and _same(present, shown) else None
    if not _may_succeed(present, operation):
        return None
    if present is None:
        if outcome.prev_modified:
            return None
    elif operation.name != "create" and not _same(
        present, KeyState(outcome.prev_value or "", outcome.prev_modified)
    ):
        return None
    return _after(operation, outcome.modified)


def _step_unknown(
    state: KeyState | str, present: KeyState | None, operation: Operation
) -> KeyState | str:
    """Apply an operation with an unknown outcome, if it can succeed in this state."""
    if operation.name == "get" or not _may_succeed(present, operation):
        return state
    return _after(operation, 0)


def _after(operation: Operation, modified: int) -> KeyState | str:
    if operation.name in {"delete", "cad"}:
        return ""
    return KeyState(operation.value, modified)


def _same(known: KeyState, shown: KeyState) -> bool:
    return known.value == shown.value and known.modified in {0, shown.modified}


def _matches(present: KeyState, operation: Operation) -> bool | None:
    """True if the comparison holds; None where the model cannot know."""
    if operation.compare_value is not None and operation.compare_value != present.value:
        return False
    if operation.compare_index:
        if present.modified == 0:
            return None
        return operation.compare_index == present.modified
    return True


def _may_succeed(present: KeyState | None, operation: Operation) -> bool:
    """True if the operation may succeed on this state."""
    if operation.name == "set":
        return True
    if operation.name == "create":
        return present is None
    if present is None:
        return False
    return _matches(present, operation) is not False


def _may_fail_with(present: KeyState | None, operation: Operation, code: int) -> bool:
    """True if the operation may get this error code on this state."""
    if code == NOT_FOUND:
        return present is None and operation.name not in {"set", "create"}
    if code == EXISTS:
        return present is not None and operation.name == "create"
    if code == COMPARE_FAILED:
        return (
            present is not None
            and operation.name in {"cas", "cad"}
            and _matches(present, operation) is not True
        )
    return False


def keys_not_linearizable(
    operations: Iterable[Operation], initial: Mapping[str, KeyState] = _NONE
) -> list[str]:
    """
    Return the keys whose history is not linearizable.

    :param initial: the keys that existed before the history started.
    """
    by_key: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        by_key[operation.key].append(operation)
    return sorted(
        key
        for key, history in by_key.items()
        if not linearizable(
            _without_unknown_reads(history), initial.get(key, ""), step_key
        )
    )


def _without_unknown_reads(history: Sequence[Operation]) -> Sequence[Operation]:
    """Drop the reads that got no response, since they constrain nothing."""
    return [op for op in history if op.outcome is not None or op.name != "get"]


def check_indexes(operations: Iterable[Operation]) -> list[str]:
    """
    Check that etcd indexes are consistent with real time and with all responses.

    :returns: a description of each contradiction.
    """
    known = [op for op in operations if op.outcome is not None]
    return [
        *_duplicate_indexes(known),
        *_real_time_violations(known),
        *_read_violations(known),
    ]


def _is_write(operation: Operation) -> bool:
    outcome = operation.outcome
    return operation.name in WRITES and outcome is not None and not outcome.code


def _duplicate_indexes(known: Sequence[Operation]) -> Iterable[str]:
    seen: dict[int, Operation] = {}
    for operation in known:
        if operation.outcome is not None and _is_write(operation):
            other = seen.setdefault(operation.outcome.modified, operation)
            if other is not operation:
                yield f"two writes with one index: {other} and {operation}"


def _real_time_violations(known: Sequence[Operation]) -> Iterable[str]:
    moments = sorted(
        [(op.returned, 1, op) for op in known] + [(op.invoked, 0, op) for op in known],
        key=lambda moment: moment[:2],
    )
    newest = 0
    least: dict[int, int] = {}
    for _, is_return, operation in moments:
        outcome = operation.outcome
        if outcome is None:
            continue
        if not is_return:
            least[id(operation)] = newest
            continue
        minimum = least[id(operation)]
        if outcome.etcd_index < minimum or (
            _is_write(operation) and outcome.etcd_index == minimum
        ):
            yield (
                f"index {minimum} had been answered before {operation} "
                f"began, which has {outcome.etcd_index}"
            )
        newest = max(newest, outcome.etcd_index)


def _read_violations(known: Sequence[Operation]) -> Iterable[str]:
    written: defaultdict[str, list[int]] = defaultdict(list)
    for operation in known:
        if operation.outcome is not None and _is_write(operation):
            written[operation.key].append(operation.outcome.modified)
    for operation in known:
        outcome = operation.outcome
        if outcome is None or outcome.code or operation.name != "get":
            continue
        if outcome.modified > outcome.etcd_index:
            yield f"read from the future: {operation}"
        missed = [
            index
            for index in written[operation.key]
            if outcome.modified < index <= outcome.etcd_index
        ]
        if missed:
            yield f"stale read, missed the writes {missed}: {operation}"


def check_late_writes(
    operations: Iterable[Operation],
    effects: Iterable[tuple[int, str]],
    given_up: Mapping[str, float],
    *,
    seconds: float,
) -> list[str]:
    """
    Check that no write overwrites a newer one long after its client timed out.

    An entry that lingers in a log is ordered before anything committed later, so only a
    request that a member held back can do this. Such a history may still be
    linearizable.

    :param effects: the index and value of each applied write, in order.
    :param given_up: the time at which each client stopped waiting, by written value.
    :param seconds: how long a request may stay in flight.
    :returns: a description of each late write.
    """
    requested = {
        operation.outcome.modified: operation.invoked
        for operation in operations
        if operation.outcome is not None and _is_write(operation)
    }
    late = []
    newest = 0.0
    for index, value in effects:
        newest = max(newest, requested.get(index, 0.0))
        since = given_up.get(value, math.inf)
        if newest > since + seconds:
            late.append(
                f"{value} took effect over a write that was asked for at {newest:.3f}, "
                f"and its client had given up at {since:.3f}"
            )
    return late
