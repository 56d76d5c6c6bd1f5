"""
Checkers that verify the recipes' guarantees against the workers' logs.

Each checker returns one message per violation.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations

import attrs

from tests.integration.contention.history_recorder import HistoryEvent
from tests.integration.contention.record import RunLog


@attrs.frozen
class Hold:
    """
    An interval during which a process believed that it held a lock, leadership or
    claim.

    :ivar over: when the process was notified of the loss, released it, or was killed.
    :ivar why: the reported reason, or empty if the process was killed first.
    """

    who: str
    token: int
    begun: float
    over: float
    why: str
    facts: dict


def holds(record: RunLog, of: str) -> list[Hold]:
    """Return all holds of one resource, sorted by fencing token."""
    ends = {
        (note.who, note["token"]): (note.at, note["why"])
        for note in record.of("over", of=of)
    }
    found = [
        Hold(
            note.who,
            note["token"],
            note.at,
            *ends.get((note.who, note["token"]), (record.end_of(note.who), "")),
            note.facts,
        )
        for note in record.of("held", of=of)
    ]
    return sorted(found, key=lambda hold: hold.token)


def overlapping_holds(record: RunLog, of: str) -> Iterator[str]:
    """Yield a message for each pair of overlapping holds, ignoring suspended time."""
    found = holds(record, of)
    for place, first in enumerate(found):
        for second in found[place + 1 :]:
            if second.token == first.token:
                yield f"{of}: {first} and {second} have one token"
            elif record.awake(first.who, second.begun, first.over) > 0:
                yield f"{of}: {first} held it while {second} did"


def unnoticed_losses(record: RunLog, of: str, ttl: float) -> Iterator[str]:
    """Find holders that were suspended beyond the TTL but did not notice the loss."""
    for hold in holds(record, of):
        for stall in record.stalls_of(hold.who):
            asleep = min(stall.over, hold.over) - max(stall.begun, hold.begun)
            if asleep > ttl and hold.why == "released by this client":
                yield f"{of}: {hold} slept through {stall} and did not notice"


def check_mutual_exclusion(record: RunLog, of: str, ttl: float) -> list[str]:
    """
    Check a lock or an election.

    Running processes must never hold it at the same time, fencing tokens must increase,
    and a holder must be notified when it loses it.
    """
    problems = [*overlapping_holds(record, of), *unnoticed_losses(record, of, ttl)]
    for hold in holds(record, of):
        if not hold.why and hold.who not in record.killed:
            problems.append(f"{of}: {hold} never ended")
    return problems


def confirmed_holds(record: RunLog, *kinds: str) -> list[Hold]:
    """Return the intervals in which ``is_held`` was true, sorted by fencing token."""
    times = defaultdict(list)
    for note in record.of("confirmed"):
        if note["of"] in kinds:
            times[note["token"], note.who, note["of"]].append(note["time"])
    return [
        Hold(who, token, min(seen), max(seen), "", {"of": kind})
        for (token, who, kind), seen in sorted(times.items())
    ]


def check_semaphore(record: RunLog, limit: int) -> list[str]:
    """Check that a semaphore never has too many holders, and that tokens are unique."""
    found = confirmed_holds(record, "semaphore")
    problems = []
    for hold in found:
        together = [other for other in found if other.begun <= hold.begun <= other.over]
        if len(together) > limit:
            problems.append(f"the semaphore was held by {together}")
    if len({hold.token for hold in found}) < len(found):
        problems.append("two holders of the semaphore have the same token")
    return problems


def check_read_write_lock(record: RunLog) -> list[str]:
    """
    Check that a writer is alone, and neither overtakes nor is overtaken.

    Tokens are in arrival order, so this also finds readers that starve a writer.
    """
    found = confirmed_holds(record, "read_lock", "write_lock")
    return [
        f"{second} did not wait for {first}"
        for first, second in combinations(found, 2)
        if "write_lock" in (first.facts["of"], second.facts["of"])
        and second.begun <= first.over
    ]


def leaders(history: Sequence[HistoryEvent], directory: str) -> list[int]:
    """
    Return the successive leaders' tokens from the event history, with 0 for no leader.
    """
    candidates: dict[str, int] = {}
    led = [0]
    for event in history:
        if event.key.rpartition("/")[0] != directory:
            continue
        if event.removed:
            candidates.pop(event.key, None)
        else:
            candidates[event.key] = event.create_revision
        now = min(candidates.values(), default=0)
        if now != led[-1]:
            led.append(now)
    return led


def check_observers(
    record: RunLog, history: Sequence[HistoryEvent], directory: str
) -> list[str]:
    """
    Check that each observer saw consecutive leaders, in order and with the right names.
    """
    led = leaders(history, directory)
    names = {hold.token: hold.who for hold in holds(record, "election")}
    seen: dict[str, list[int]] = defaultdict(list)
    problems = []
    for note in record.of("saw"):
        token, name = note["token"], note["name"]
        seen[note.who].append(token)
        if name != names.get(token, name):
            problems.append(f"{note.who} saw {name}, and {names[token]} had {token}")
    return problems + [
        f"{who} saw {tokens}, there were {led}"
        for who, tokens in seen.items()
        if not any(
            led[begin : begin + len(tokens)] == tokens for begin in range(len(led))
        )
    ]


def check_counter(record: RunLog, of: str, final: int) -> list[str]:
    """
    Check a counter's final value and the numbers that it returned.

    The value must include all acknowledged additions, and may include those with an
    unknown outcome. Each returned number must be unique, and greater than any number
    returned before that addition started.
    """
    added = record.count("added", of=of)
    unsure = record.count("adding", of=of) - added - record.count("not added", of=of)
    problems = []
    if not added <= final <= added + unsure:
        problems.append(f"{of}: {final} after {added} additions and {unsure} doubts")
    notified: dict[int, str] = {}
    greatest = 0
    least: dict[str, int] = {}
    for note in record.of("adding", "added", of=of):
        if note.what == "adding":
            least[note.who] = greatest
        elif "number" in note.facts:
            number = note["number"]
            if number in notified:
                problems.append(f"{of}: {number} for {note.who} and {notified[number]}")
            if not least[note.who] < number <= final:
                problems.append(
                    f"{of}: {number} for {note.who} after {least[note.who]},"
                    f" {final} at the end"
                )
            notified[number] = note.who
            greatest = max(greatest, number)
    return problems


def check_barriers(record: RunLog) -> list[str]:
    """
    Check that no process passes a blocked barrier, and that all pass eventually.

    A barrier counts as blocked from the acknowledgment of the block until a release is
    requested.
    """
    problems = []
    waiting: dict[str, tuple[str, int]] = {}
    blocked: dict[str, bool] = defaultdict(bool)
    releases: dict[str, int] = defaultdict(int)
    for note in record.of("blocked", "releasing", "waiting", "passed"):
        gate = note["gate"]
        if note.what == "blocked":
            blocked[gate] = True
        elif note.what == "releasing":
            blocked[gate] = False
            releases[gate] += 1
        elif note.what == "waiting":
            waiting[note.who] = (gate, releases[gate] if blocked[gate] else -1)
        else:
            _, since = waiting.pop(note.who)
            if since == releases[gate]:
                problems.append(f"{note.who} passed {gate} at {note.at}, it is blocked")
    for who, (gate, _) in waiting.items():
        if who not in record.killed:
            problems.append(f"{who} never passed {gate}")
    return problems


def check_queue(
    record: RunLog,
    history: Sequence[HistoryEvent],
    directory: str,
    failed: dict[str, int],
    attempts_max: int,
) -> list[str]:
    """
    Check that each queue item has one worker at a time, and none after it is done.

    In the event history, items must first be claimed in insertion order, and no item
    may be deleted without being processed.

    :param failed: the attempt counts of dead-lettered items, which must equal
        ``attempts_max``.
    """
    problems = [
        f"{text} was set aside after {attempts} attempts"
        for text, attempts in failed.items()
        if attempts != attempts_max
    ]
    worked = {note["text"] for note in record.of("worked")} | set(failed)
    put = {note["text"] for note in record.of("put")}
    tried = {note["text"] for note in record.of("putting")}
    problems += [f"{text} was put, and never done" for text in put - worked]
    problems += [f"{text} was done, and never put" for text in worked - tried]
    done: dict[str, float] = {}
    for note in record.of("done"):
        done.setdefault(note["text"], note.at)
    for text in worked | put:
        of = f"item {text}"
        problems += overlapping_holds(record, of)
        attempts = [hold.facts["attempts"] for hold in holds(record, of)]
        if attempts != sorted(set(attempts)) or max(attempts, default=0) > attempts_max:
            problems.append(f"{text} was tried {attempts}")
        again = [
            item for item in holds(record, of) if item.begun > done.get(text, 1e99)
        ]
        if again:
            problems.append(f"{text} was done, and came again: {again}")
    return [*problems, *_check_claim_order(history, directory, worked)]


def check_pauses(
    record: RunLog, history: Sequence[HistoryEvent], seconds: float
) -> list[str]:
    """Check that no worker gets an item before the pause after its release is over."""
    paused = {it.create_revision for it in history if it.value.startswith("paused for")}
    return [
        f"{hold} started during the pause after {note}"
        for note in record.of("releasing item")
        if note["token"] in paused
        for hold in holds(record, f"item {note['text']}")
        if hold.token > note["token"] and hold.begun < note.at + seconds
    ]


def _check_claim_order(
    history: Sequence[HistoryEvent], directory: str, worked: set[str]
) -> Iterator[str]:
    texts: dict[str, str] = {}
    claimed: dict[str, int] = {}
    for event in history:
        parent, _, name = event.key.rpartition("/")
        if parent == f"{directory}/items" and event.revision == event.create_revision:
            texts[name] = event.value.rpartition(" ")[2]
        elif parent == f"{directory}/items" and event.removed:
            if texts[name] not in worked:
                yield f"{texts[name]} is gone, and nobody worked on it"
        elif parent == f"{directory}/claims" and not event.removed:
            claimed.setdefault(name, len(claimed))
    if list(claimed) != [name for name in texts if name in claimed]:
        yield f"claimed in the order {[texts[name] for name in claimed]}"


def check_double_barrier(record: RunLog, size: int) -> list[str]:
    """
    Check that processes enter and leave a double barrier together.

    No process may enter before all have arrived, or exit before all have left. A
    process also counts as having left if it was killed or notified of its expiry. A
    suspended process is notified late.
    """
    rounds: dict[int, list[Hold]] = defaultdict(list)
    for hold in holds(record, "meeting"):
        rounds[hold.facts["round"]].append(hold)
    problems = []
    for number, members in rounds.items():
        if len(members) > size:
            problems.append(f"{len(members)} met in round {number}")
        first = min(members, key=lambda hold: hold.begun)
        for hold in members:
            came = max(
                note.at
                for note in record.of("entering")
                if note.who == hold.who and note.at <= hold.begun
            )
            if came > first.begun:
                problems.append(f"{first} went on before {hold.who} came at {came}")
    for note in record.of("left"):
        problems += [
            f"{note.who} left {note['round']} at {note.at}, and {hold} did not"
            for hold in rounds[note["round"]]
            if record.awake(hold.who, note.at, hold.over) > 0
        ]
    return problems
