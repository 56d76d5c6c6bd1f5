"""Worker roles that exercise the lock, election, counter, barrier and queue recipes."""

from kvd.client import NoResponse, OutcomeUnknown
from kvd.client.recipes import (
    Barrier,
    ClaimLost,
    Counter,
    DoubleBarrier,
    Election,
    Full,
    Held,
    Lock,
    Queue,
)
from tests.integration.contention.program import RoleContext

TTL = 3
ATTEMPTS_MAX = 5
POISON = "poison"
PAUSE_SECONDS = 2
IS_CURRENT_RELEASE = hasattr(Queue, "requeue")
"""False in a worker whose release has neither pauses nor drains."""
MEETING = 3
"""Size of the double barrier, which is one less than the number of workers."""
# The margin exceeds the longest pause that does not count as a stall.
TIMES = {"ttl": TTL, "margin_seconds": 0.8}


def log_hold(work: RoleContext, of: str, held: Held, **facts: object) -> None:
    """Log the start of a hold, and arrange to log its end."""
    work.note("held", of=of, token=held.token, **facts)

    def over(why: str) -> None:
        work.note("over", of=of, token=held.token, why=why)

    held.when_lost().addCallback(over)


async def hold(work: RoleContext, of: str, held: Held) -> None:
    """Keep a lock or leadership briefly, then release it."""
    log_hold(work, of, held)
    try:
        await work.pause(0.05, 0.3)
    finally:
        await held.release()


async def lock(work: RoleContext) -> None:
    guarded = Lock(work.client, f"{work.root}/lock", **TIMES)
    while True:
        await hold(work, "lock", await work.wait_or_stop(guarded.acquire()))
        await work.pause(0.0, 0.2)


async def lead(work: RoleContext) -> None:
    election = Election(work.client, f"{work.root}/election", **TIMES)
    while True:
        campaign = election.campaign(work.who)
        await hold(work, "election", await work.wait_or_stop(campaign))
        await work.pause(0.0, 0.2)


async def observe(work: RoleContext) -> None:
    """Log each leader that an election observer reports, with token 0 for no leader."""
    observer = Election(work.client, f"{work.root}/election").observe()
    try:
        while True:
            leader = await work.wait_or_stop(observer.next())
            name, token = (leader.name, leader.token) if leader else ("", 0)
            work.note("saw", token=token, name=name)
    finally:
        observer.close()


async def count(work: RoleContext) -> None:
    """Increment the counter repeatedly, never retrying an addition."""
    counter = Counter(work.client, f"{work.root}/counter", retry_seconds=4)
    while True:
        work.note("adding", of="counter")
        try:
            number = await work.wait_or_stop(counter.add())
        except NoResponse:
            work.note("not added", of="counter")
        except OutcomeUnknown:
            work.note("who knows", of="counter")
        else:
            work.note("added", of="counter", number=number)
        await work.pause(0.05, 0.15)


async def count_by_name(work: RoleContext) -> None:
    """
    Increment a counter with named operations, retrying each until it is acknowledged.
    """
    # The history must cover all additions made while one worker is frozen.
    counter = Counter(
        work.client, f"{work.root}/named", history_max=500, retry_seconds=1
    )
    serial = 0
    while True:
        serial += 1
        work.note("adding", of="named")
        while True:
            adding = counter.add(operation=f"{work.who}-{serial}")
            try:
                await work.wait_or_stop(adding)
            except NoResponse, OutcomeUnknown:
                continue
            break
        work.note("added", of="named")
        await work.pause(0.05, 0.15)


async def toggle_barrier(work: RoleContext) -> None:
    """Repeatedly block and release this worker's barrier, and finally leave it open."""
    barrier = Barrier(work.client, f"{work.root}/gate/{work.name}")
    while True:
        work.note("releasing", gate=work.name)
        await work.wait_or_stop(barrier.release())
        if work.is_winding_down:
            break
        await work.pause(0.0, 0.3)
        work.note("blocking", gate=work.name)
        await work.wait_or_stop(barrier.block())
        work.note("blocked", gate=work.name)
        await work.pause(0.1, 0.5)
    work.note("gate left open")


async def wait_at_barriers(work: RoleContext) -> None:
    """Repeatedly wait at a random worker's barrier."""
    while not work.is_winding_down:
        name = work.random.choice(work.peers)
        barrier = Barrier(work.client, f"{work.root}/gate/{name}")
        work.note("waiting", gate=name)
        await work.wait_or_stop(barrier.wait())
        work.note("passed", gate=name)
        await work.pause(0.05, 0.15)
    work.note("went home")


async def put(work: RoleContext) -> None:
    """Put unique items into the queue, including some that can never be processed."""
    queue = Queue(work.client, f"{work.root}/queue", size_max=40, retry_seconds=4)
    serial = 0
    while not work.is_winding_down:
        serial += 1
        kind = POISON if work.random.random() < 0.05 else "good"
        text = f"{work.who}-{serial}-{kind}"
        work.note("putting", text=text)
        try:
            name = await work.wait_or_stop(queue.put(text))
        except (Full, NoResponse) as problem:
            work.note("not put", text=text, why=str(problem))
        except OutcomeUnknown:
            work.note("maybe put", text=text)
        else:
            work.note("put", text=text, name=name)
        await work.pause(0.1, 0.4)
    work.note("stopped putting")


async def process_items(work: RoleContext) -> None:
    """Process queue items, but release all poison items and 10 % of the others."""
    options = {"pause_seconds_max": PAUSE_SECONDS} if IS_CURRENT_RELEASE else {}
    options |= {"attempts_max": ATTEMPTS_MAX, **TIMES}
    queue = Queue(work.client, f"{work.root}/queue", **options)
    while True:
        claim = await work.wait_or_stop(queue.take())
        text = claim.item.text
        log_hold(work, f"item {text}", claim, attempts=claim.item.attempts)
        await work.pause(0.02, 0.1)
        if text.endswith(POISON) or work.random.random() < 0.1:
            work.note("releasing item", text=text, token=claim.token)
            await claim.release()
            continue
        work.note("worked", text=text)
        try:
            await work.wait_or_stop(claim.done())
        except (ClaimLost, NoResponse, OutcomeUnknown) as problem:
            work.note("not done", text=text, why=str(problem))
        else:
            work.note("done", text=text)


async def use_double_barrier(work: RoleContext) -> None:
    """Repeatedly enter and leave the double barrier."""
    barrier = DoubleBarrier(work.client, f"{work.root}/meet", MEETING, **TIMES)
    while not work.is_winding_down:
        work.note("entering")
        entered = await work.wait_or_stop(barrier.enter())
        log_hold(work, "meeting", entered, round=entered.round)
        await work.pause(0.05, 0.2)
        await work.wait_or_stop(entered.leave())
        work.note("left", round=entered.round)
        await work.pause(0.1, 0.4)
