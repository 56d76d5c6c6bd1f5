// v3 leases, and the locks that are built from them.
//
// The API cannot find leases by key, and lists them only for a user who may read all
// their keys. The readable keys are therefore scanned once, and then watched.

import { binaryOf, previewOf, textOf } from "../lib/bytes.js";
import { useMemo, useState, useTimer } from "../lib/preact.js";
import { callV3 } from "./gateway.js";
import { ApiError } from "./http.js";
import { isBehindStore, isTtlOutdated, RECHECK_MS } from "./keys.js";
import { useQuery, useReportedStatus } from "./query.js";
import { hasLostQuorum, session } from "./session.js";
import { countKeys, prefixRange, readRange, scanKeys } from "./v3.js";
import { useWatch } from "./watch.js";

const UNCONFIRMED_SCAN_KEYS_MAX = 100_000;
const CONTENDERS_SHOWN = 5;
const ID_DIGITS = 16;
const LIST_MS = 2000;
const RENDER_MS = 1000;
const NO_LEADER = "This member has no leader, and only the leader knows a lease's TTL.";

// A lock or election named NAME is a queue of keys NAME/LEASE, each attached to the
// lease with that hexadecimal ID. A reader's key is NAME/read-LEASE, and a semaphore's
// is NAME/slot-LIMIT-LEASE.
const GROUP_PREFIX = /^(?:read-|slot-([1-9]\d{0,18})-)/;

/** Convert a lease's decimal ID to the hexadecimal one that users know. */
export const leaseId = (lease) => BigInt(lease).toString(16);

/** Spell the result of `leaseId` as kvctl does, with zeros after the sign. */
const paddedId = (id) =>
  id.startsWith("-")
    ? `-${id.slice(1).padStart(ID_DIGITS - 1, "0")}`
    : id.padStart(ID_DIGITS, "0");

/** Return the source of a lease's `{ttl, granted, readAt}`. The TTLs are in seconds. */
export const leaseTimesSource = (lease) => ({
  key: ["lease", lease],
  lane: "leader",
  isOutdated: isTtlOutdated,
  async load(context) {
    // The request would wait for a leader, and occupy a connection meanwhile.
    if (hasLostQuorum()) throw new ApiError(503, "unavailable", NO_LEADER);
    const { TTL = 0, grantedTTL = 0 } = await callV3(
      "lease/timetolive",
      { ID: lease },
      context,
    );
    return {
      ttl: Math.max(0, Number(TTL)),
      granted: Number(grantedTTL),
      readAt: Date.now(),
    };
  },
});

/** Return the name of the lock that a leased key contends for, or null. */
function lockOf(path, lease) {
  const slash = path.lastIndexOf("/");
  const owner = path.slice(slash + 1).replace(GROUP_PREFIX, "");
  return slash >= 0 && owner === leaseId(lease) ? path.slice(0, slash) : null;
}

/**
 * Up to `limit` contenders of one `group` can share a lock, as in recipes/lock.py. They
 * also wait for any other key below its name, although that never `contends`.
 */
function toQueueEntry({ key, lease, created, binary }, name) {
  const prefix = binaryOf(`${name}/`);
  const [group, slots] = key.slice(prefix.length).match(GROUP_PREFIX) ?? ["", 1];
  return {
    path: textOf(key),
    id: leaseId(lease ?? 0),
    contends: Boolean(lease) && lockOf(textOf(key), lease) === name,
    revision: created,
    preview: previewOf(binary).preview,
    group,
    limit: Number(slots ?? Infinity),
  };
}

/**
 * A contender holds the lock if all older ones are of its group, and below its limit.
 */
function countHolders(queue) {
  const firstWaiter = queue.findIndex(
    ({ group, limit }, older) => group !== queue[0].group || older >= limit,
  );
  return firstWaiter < 0 ? queue.length : firstWaiter;
}

async function readLock({ name, paths }, context) {
  const prefix = binaryOf(`${name}/`);
  // Read more keys until they include the first waiters.
  for (let limit = 1 + CONTENDERS_SHOWN; ; limit *= 8) {
    const options = { sort_target: "CREATE", sort_order: "ASCEND", limit };
    const { kvs, more } = await readRange(prefixRange(prefix), options, context);
    const queue = kvs.map((kv) => toQueueEntry(kv, name));
    const frontCount = countHolders(queue);
    if (more && queue.length < frontCount + CONTENDERS_SHOWN) continue;
    const front = queue.slice(0, frontCount);
    const holders = front.filter(({ contends }) => contends);
    const waiters = queue.slice(frontCount).filter(({ contends }) => contends);
    return {
      holders: holders.slice(0, CONTENDERS_SHOWN),
      waiters: waiters.slice(0, CONTENDERS_SHOWN),
      blocker: front.find(({ contends }) => !contends),
      holderCount: holders.length,
      waiterCount: Math.max(waiters.length, paths.size - holders.length),
    };
  }
}

/**
 * Return the source of the first `holders` and `waiters` of a lock, and their counts.
 * `blocker` is a key that is no contender, but is at the front of the queue.
 */
export const lockSource = ({ name, paths, changed }) => ({
  key: ["v3", "lock", name],
  lane: "detail",
  isOutdated: (data, ageMs) => data.changed !== changed || ageMs >= RECHECK_MS,
  load: async (context) => ({ ...(await readLock({ name, paths }, context)), changed }),
});

/** The keys that have leases, as a scan finds them and a watch then updates them. */
class LeasedKeys {
  /** @type {"unconfirmed" | "scanning" | "complete"} */
  state;
  /** The readable keys, and how many of them have been scanned. */
  total;
  scanned = 0;
  /**
   * The revision before the scan, and that up to which the watch has missed changes.
   */
  index;
  missedUntil = 0;
  /** Counts the updates of `leaseByPath`. */
  updates = 0;
  leaseByPath = new Map();
  /** `{name, paths, changed}` by name. `changed` is the revision of the last update. */
  locks = new Map();
  #next = "";

  constructor({ count, index }) {
    this.state = count > UNCONFIRMED_SCAN_KEYS_MAX ? "unconfirmed" : "scanning";
    this.total = count;
    this.index = index;
  }

  async scanBatch(context) {
    const { kvs, next, index } = await scanKeys([this.#next, null], context);
    for (const { key, lease } of kvs) {
      if (lease) this.record({ path: textOf(key), lease, index });
    }
    this.scanned += kvs.length;
    this.#next = next;
    this.state = next === null ? "complete" : "scanning";
  }

  /** Record that a path has this lease since revision `index`, or that it has none. */
  record({ path, lease, index }) {
    this.#markLocksAbove(path, index);
    const oldLease = this.leaseByPath.get(path);
    if (!oldLease && !lease) return;
    this.updates += 1;
    if (oldLease) {
      this.leaseByPath.delete(path);
      this.#updateLock(lockOf(path, oldLease), index, (paths) => paths.delete(path));
    }
    if (lease) {
      this.leaseByPath.set(path, lease);
      this.#updateLock(lockOf(path, lease), index, (paths) => paths.add(path));
    }
  }

  /** Any key below a lock's name is in its queue, even one without a lease. */
  #markLocksAbove(path, changed) {
    for (const { index: slash } of path.matchAll(/\//g)) {
      const lock = this.locks.get(path.slice(0, slash));
      if (!lock) continue;
      lock.changed = changed;
      this.updates += 1;
    }
  }

  #updateLock(name, changed, update) {
    if (name === null) return;
    const paths = this.locks.get(name)?.paths ?? new Set();
    update(paths);
    if (paths.size) this.locks.set(name, { name, paths, changed });
    else this.locks.delete(name);
  }
}

function scanSource(isConfirmed) {
  const isPartial = ({ state }) =>
    state === "scanning" || (state === "unconfirmed" && isConfirmed);
  return {
    key: ["leased keys"],
    keepMs: 0,
    isPartial,
    isOutdated: (keys, ageMs) =>
      keys.state === "unconfirmed"
        ? isBehindStore("v3")(keys, ageMs)
        : keys.index < keys.missedUntil,
    async load(context, previous) {
      if (!previous || !isPartial(previous)) {
        return new LeasedKeys(await countKeys("", {}, context));
      }
      await previous.scanBatch(context);
      return previous;
    },
  };
}

// Only the Lease service knows the leases that have no keys.
const leaseListSource = {
  key: ["leases"],
  isOutdated: (_, ageMs) => ageMs >= LIST_MS,
  async load(context) {
    const { leases = [] } = await callV3("lease/leases", {}, context);
    return leases.map(({ ID }) => ID);
  },
};

/**
 * Return the leases and the locks whose ID or keys contain `match`, in a fixed order.
 * Leases without keys come last.
 */
function findLeases(keys, listedLeases, match) {
  const pathsByLease = new Map(listedLeases.map((lease) => [lease, []]));
  for (const [path, lease] of keys.leaseByPath) {
    if (!pathsByLease.has(lease)) pathsByLease.set(lease, []);
    pathsByLease.get(lease).push(path);
  }
  const isMatch = (text) => text.includes(match);
  const isIdMatch = (id) =>
    [id, paddedId(id)].some((text) => text.includes(match.trim().toLowerCase()));
  const leases = [...pathsByLease]
    .map(([lease, allPaths]) => {
      const id = leaseId(lease);
      const paths = isIdMatch(id) ? allPaths : allPaths.filter(isMatch);
      return { lease, id, paths: paths.sort(), keyCount: allPaths.length };
    })
    .filter(({ id, paths }) => paths.length > 0 || isIdMatch(id))
    .sort((a, b) => !a.keyCount - !b.keyCount || (a.id < b.id ? -1 : 1));
  const ownerOf = (path) => leaseId(keys.leaseByPath.get(path));
  const locks = [...keys.locks.values()]
    .filter(({ paths }) =>
      [...paths].some((path) => isMatch(path) || isIdMatch(ownerOf(path))),
    )
    .sort((a, b) => (a.name < b.name ? -1 : 1));
  return { leases, locks };
}

/**
 * Find the leases and locks that contain `match`, and keep them current.
 *
 * Returns the `scan`, a LeasedKeys, and once that is complete, `found`. An unconfirmed
 * scan waits for `confirmScan`. `feeds` are the queries and the watch, which may fail.
 */
export function useLeases(match) {
  const [, rerender] = useState();
  const renderTimer = useTimer(() => rerender({}), RENDER_MS);
  const [isConfirmed, setConfirmed] = useState(false);
  const scanQuery = useQuery(scanSource(isConfirmed));
  const scan = scanQuery.data;
  const isComplete = scan?.state === "complete";
  const target = isComplete && {
    root: "v3",
    path: "",
    recursive: true,
    after: scan.index,
    onChanges(changes) {
      for (const change of changes) scan.record(change);
      renderTimer.start();
    },
    onMissed(index) {
      // The scan has to be repeated, which needs a new confirmation.
      scan.missedUntil = index;
      setConfirmed(false);
    },
  };
  const watch = useWatch(target, scan);
  useReportedStatus(isComplete && watch);
  const mayList = session.me.read.v3.some(
    ([start, end]) => start <= "\0" && end === null,
  );
  const list = useQuery(isComplete && mayList && leaseListSource);
  const found = useMemo(
    () => isComplete && findLeases(scan, list.data ?? [], match),
    [isComplete, scan, scan?.updates, list.data, match],
  );
  return {
    scan,
    found,
    isConfirmed,
    watch,
    feeds: [scanQuery, watch, list],
    confirmScan: () => setConfirmed(true),
  };
}
