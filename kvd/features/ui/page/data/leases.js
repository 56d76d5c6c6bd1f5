// The Leases screen: v3 leases, and locks with their holders and waiters.
//
// The API cannot find leases by key, and lists them only for a user who may read all their keys. The
// screen therefore scans the readable keys once, and then watches them.

import { binaryOf, previewOf, textOf } from "../lib/bytes.js";
import { useEffect, useRef, useState } from "../lib/preact.js";
import { isOutdated } from "../widgets/status.js";
import { forEachLimited, sleep } from "./http.js";
import { call, leaseId, leaseTimes, prefixRange, range, scan } from "./v3.js";
import { follow } from "./watch.js";

const ROWS_MAX = 100;
const KEYS_SHOWN = 3;
const CONTENDERS_SHOWN = 5;
const TICK_MS = 250;
const REFRESH_MS = 5000;

// A lock or election named NAME is a queue of keys NAME/LEASE, each attached to the lease with that
// hexadecimal ID. A reader's key is NAME/read-LEASE, and a semaphore's is NAME/slot-LIMIT-LEASE.
const GROUP = /^(?:read-|slot-([1-9]\d{0,18})-)/;

// The contenders that can hold a lock together, as in `Group` of kvd/client/recipes/lock.py.
function groupOf(name) {
  const [prefix, slots] = name.match(GROUP) ?? ["", 1];
  return { prefix, limit: Number(slots ?? Infinity) };
}

function lockOf(path, lease) {
  const slash = path.lastIndexOf("/");
  return slash >= 0 && path.slice(slash + 1).replace(GROUP, "") === leaseId(lease)
    ? path.slice(0, slash)
    : null;
}

// A contender holds the lock if all older keys belong to its group, and are fewer than its limit.
function countHolders(queue) {
  const first = queue.findIndex(
    ({ prefix, limit }, older) => prefix !== queue[0].prefix || older >= limit,
  );
  return first < 0 ? queue.length : first;
}

// Returns null if the user may not read the whole queue.
async function readLock(name) {
  const path = binaryOf(`${name}/`);
  try {
    // Read more keys until they include the first waiters.
    for (let limit = 1 + CONTENDERS_SHOWN; ; limit *= 8) {
      const { kvs, count, more } = await range(prefixRange(path), {
        sort_target: "CREATE",
        sort_order: "ASCEND",
        limit,
      });
      const queue = kvs.map(({ key, lease, created, binary }) => ({
        key: textOf(key),
        lease: leaseId(lease ?? 0),
        revision: created,
        value: previewOf(binary).value,
        ...groupOf(key.slice(path.length)),
      }));
      const holding = countHolders(queue);
      if (more && queue.length < holding + CONTENDERS_SHOWN) continue;
      const [holders, waiters] = [queue.slice(0, holding), queue.slice(holding)].map(
        (part) => part.slice(0, CONTENDERS_SHOWN),
      );
      return count
        ? { name, holders, holding, waiters, waiting: count - holding }
        : null;
    }
  } catch (error) {
    if (error.code !== "forbidden") throw error;
    return null;
  }
}

// The leases of the readable keys, and what has been fetched about the displayed ones.
class LeaseIndex {
  leaseOfKey = new Map();
  locks = new Map();
  times = new Map();
  listed = [];
  listedAt = 0;
  changed = true;

  record(path, lease) {
    const known = this.leaseOfKey.get(path);
    if (!known && !lease) return;
    this.changed = true;
    this.locks.delete(lockOf(path, lease ?? known));
    if (lease) this.leaseOfKey.set(path, lease);
    else this.leaseOfKey.delete(path);
    if (!lease) this.listedAt = 0;
  }

  get isDue() {
    const now = Date.now();
    return (
      this.changed ||
      now - this.listedAt > REFRESH_MS ||
      [...this.times.values()].some((times) => isOutdated(times, now))
    );
  }

  // Only the Lease service knows the leases that have no keys.
  async list() {
    const { leases = [] } = await call(
      "lease/leases",
      {},
      { signal: AbortSignal.timeout(REFRESH_MS) },
    ).catch(() => ({}));
    this.listed = leases.map(({ ID }) => ID);
  }

  async describe(match, mayList) {
    this.changed = false;
    if (Date.now() - this.listedAt > REFRESH_MS) {
      this.listedAt = Date.now();
      if (mayList) await this.list();
    }
    const keys = new Map(this.listed.map((lease) => [lease, []]));
    for (const [path, lease] of this.leaseOfKey)
      (keys.get(lease) ?? keys.set(lease, []).get(lease)).push(path);
    const names = new Set();
    const leases = [];
    for (const [lease, paths] of keys) {
      const id = leaseId(lease);
      const found = id.includes(match)
        ? paths
        : paths.filter((path) => path.includes(match));
      for (const path of found) names.add(lockOf(path, lease));
      if (found.length || id.includes(match))
        leases.push({
          lease,
          id,
          keys: found.slice(0, KEYS_SHOWN),
          count: paths.length,
        });
    }
    names.delete(null);
    const [shown, locked] = [
      leases.slice(0, ROWS_MAX),
      [...names].sort().slice(0, ROWS_MAX),
    ];
    const [locks, times] = [new Map(), new Map()];
    // A change removes the promise of its lock, even while that is being read.
    for (const name of this.locks.keys())
      if (!locked.includes(name)) this.locks.delete(name);
    await forEachLimited(locked, async (name) =>
      locks.set(
        name,
        await (this.locks.get(name) ?? this.locks.set(name, readLock(name)).get(name)),
      ),
    );
    await forEachLimited(shown, async ({ lease }) => {
      const known = this.times.get(lease);
      times.set(
        lease,
        Date.now() - known?.at < REFRESH_MS && !isOutdated(known, Date.now())
          ? known
          : await leaseTimes(lease),
      );
    });
    this.times = times;
    return {
      leases: shown.map((row) => ({ ...row, ...times.get(row.lease) })),
      locks: locked.map((name) => locks.get(name)).filter(Boolean),
      count: leases.length,
      more: names.size > ROWS_MAX,
    };
  }
}

export function useLeases(match, me) {
  const [state, setState] = useState({});
  const wanted = useRef(match);
  wanted.current = match;
  useEffect(() => {
    const closed = new AbortController();
    const mayList = me.read.v3.some(([start, end]) => start <= "\0" && end === null);
    // Scan and then watch, until the watch misses changes.
    const show = async () => {
      const index = new LeaseIndex();
      let [after, scanned, missed, matched] = [null, 0, false, null];
      for await (const batch of scan(closed.signal)) {
        after ??= batch.index;
        for (const { key, lease } of batch.kvs)
          if (lease) index.record(textOf(key), lease);
        setState(({ found }) => ({ found, scanned: (scanned += batch.kvs.length) }));
      }
      const changes = (list) =>
        list.forEach(({ path, lease }) => index.record(path, lease));
      const stop = follow(
        "v3",
        "",
        { recursive: true, after, previous: false },
        { changes, missed: () => (missed = true) },
      );
      try {
        for (; !missed && !closed.signal.aborted; await sleep(TICK_MS)) {
          const isDue = index.isDue || matched !== wanted.current;
          if (isDue && !document.hidden)
            setState({
              found: await index.describe((matched = wanted.current), mayList),
            });
        }
      } finally {
        stop();
      }
    };
    const run = async () => {
      while (!closed.signal.aborted)
        await show().catch((problem) => (setState({ problem }), sleep(REFRESH_MS)));
    };
    if (me.read.v3.length) run();
    else
      setState({
        problem: {
          message: me.user
            ? `${me.user} cannot read any v3 keys.`
            : "Sign in to see leases.",
        },
      });
    return () => closed.abort();
  }, []);
  return state;
}
