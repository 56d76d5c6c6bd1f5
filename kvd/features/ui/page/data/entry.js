// The open key or directory, with the watch that keeps it live and its history.

import { binaryOf, snapshotOf } from "../lib/bytes.js";
import { isPrefix } from "../lib/paths.js";
import { useMemo, useState, useTimer } from "../lib/preact.js";
import { watchV3 } from "./gateway.js";
import { ApiError } from "./http.js";
import { entrySource } from "./keys.js";
import { useLastData, useQuery } from "./query.js";
import { hasLostQuorum } from "./session.js";
import { readKey } from "./v3.js";
import { REPLAYED, useWatch } from "./watch.js";

/** How many changes of a key are shown. */
export const HISTORY_MAX = 50;

const READS_PER_STEP = 5;
// A walk pauses after this many bytes of values, until the user requests more.
const WALK_BYTES = 2_000_000;
const RENDER_MS = 100;
const NO_HISTORY = { index: 0, versions: [], state: "complete" };

/** Return the revisions of a key's deletions, which no range request can find. */
async function readDeletions(path, after, context) {
  const create = {
    key: btoa(binaryOf(path)),
    start_revision: after + 1,
    filters: ["NOPUT"],
  };
  const requests = [{ create_request: create }, { progress_request: {} }];
  const revisions = [];
  for await (const response of watchV3(requests, context)) {
    const { events, created, compact_revision: compacted } = response;
    if (Number(compacted)) return readDeletions(path, Number(compacted) - 1, context);
    const isProgressReport = !events && !created;
    if (isProgressReport) return revisions;
    for (const { kv } of events ?? []) revisions.push(Number(kv.mod_revision));
  }
  throw new ApiError(0, "no-response", "The member closed the connection.");
}

/** Collects a v3 key's versions, newest first, until it reaches an earlier walk. */
class HistoryWalk {
  versions = [];
  /** @type {"reading" | "paused" | "complete"} */
  state = "reading";
  /** The store's revision when the walk started. */
  index;
  #path;
  #earlier;
  #deletions;
  #bytesLeft = WALK_BYTES;

  constructor(path, earlier) {
    this.#path = path;
    this.#earlier = earlier;
  }

  /** The Changes to show. An unfinished update would have a gap, so it is left out. */
  get changes() {
    const { versions } = this.#earlier.versions.length ? this.#earlier : this;
    return versions.slice(0, HISTORY_MAX).map((version, position) => ({
      ...version,
      action: version.after ? "put" : "delete",
      before: versions[position + 1]?.after,
    }));
  }

  /** Read one more version. A step that fails can be repeated. */
  async step(context) {
    try {
      const version = await this.#readPreviousVersion(context);
      const isNew = version.index > this.#earlier.index;
      if (isNew) this.versions.push(version);
      this.#bytesLeft -= version.after?.size ?? 0;
      if (!isNew || this.versions.length > HISTORY_MAX) this.#finish(this.#earlier);
      else if (this.#bytesLeft <= 0) this.#finish({ versions: [], state: "paused" });
    } catch (error) {
      if (error.code !== "compacted") throw error;
      this.#finish(NO_HISTORY);
    }
  }

  /** Continue a paused walk. */
  resume() {
    this.#bytesLeft = WALK_BYTES;
    // The deletions were read only as far back as the earlier walk.
    this.#deletions = undefined;
    this.state = "reading";
  }

  async #readPreviousVersion(context) {
    const oldest = this.versions.at(-1);
    const revision = oldest && oldest.index - 1;
    const { kv, index } = await readKey(this.#path, { revision }, context);
    if (!oldest) this.index = index;
    if (kv) {
      const after = snapshotOf(kv.binary, { withBytes: true });
      return { index: kv.modified, version: kv.version, after };
    }
    this.#deletions ??= await readDeletions(this.#path, this.#earlier.index, context);
    return {
      index: this.#deletions.findLast((deleted) => deleted <= (revision ?? index)),
    };
  }

  /** Append the `versions` that precede this walk's, and adopt their `state`. */
  #finish({ versions, state }) {
    // The additional version is the previous value of the oldest change.
    this.versions = [...this.versions, ...versions].slice(0, HISTORY_MAX + 1);
    this.#earlier = NO_HISTORY;
    this.state = this.versions.length > HISTORY_MAX ? "complete" : state;
  }
}

const historySource = ({ path, modified, index }) => ({
  key: ["v3", "history", path],
  isPartial: (walk) => walk.state === "reading",
  isOutdated: (walk) => walk.index < (modified ?? index),
  async load(context, previous) {
    const isResuming = previous?.state === "reading";
    const walk = isResuming ? previous : new HistoryWalk(path, previous ?? NO_HISTORY);
    for (
      let reads = 0;
      reads < READS_PER_STEP && walk.state === "reading";
      reads += 1
    ) {
      await walk.step(context);
    }
    return walk;
  },
});

/**
 * Keep the Entry at a path current. Returns `{entry, query, history, readWithQuorum}`.
 *
 * `history` is `{changes, isComplete, error}`, with `loadOlder` if it has paused at
 * large values. v2 keeps no history of a key, so its changes are those of its `watch`.
 * Without a live watch, the entry is polled.
 */
export function useEntry(root, path) {
  const [, rerender] = useState();
  const renderTimer = useTimer(() => rerender({}), RENDER_MS);
  // What has happened since this path was opened.
  const visit = useMemo(
    () => ({ quorum: false, lastChange: 0, changes: [] }),
    [root, path],
  );
  const lastChange = () => (watch.state === "live" ? visit.lastChange : undefined);
  const quorum = visit.quorum && !hasLostQuorum();
  const query = useQuery(entrySource(root, path, { quorum, lastChange }));
  const entry = useLastData(query, visit);

  const hasHistory = entry && entry.kind !== "directory" && !isPrefix(root, path);
  const target = hasHistory && {
    root,
    path,
    after: root === "v2" ? entry.index - REPLAYED : entry.index,
    withBytes: true,
    onChanges(changes) {
      visit.lastChange = changes.at(-1).index;
      if (root === "v3") return;
      visit.changes = [...changes, ...visit.changes].slice(0, HISTORY_MAX);
      renderTimer.start();
    },
    onMissed(index) {
      visit.lastChange = index;
    },
  };
  const watch = useWatch(target, visit);

  const { data: walk, error } = useQuery(
    hasHistory && root === "v3" && historySource(entry),
  );
  const loadOlder = () => {
    walk.resume();
    rerender({});
  };
  const history =
    root === "v3"
      ? {
          changes: walk?.changes ?? [],
          isComplete: walk?.state === "complete",
          error,
          loadOlder: walk?.state === "paused" && loadOlder,
        }
      : {
          changes: visit.changes,
          isComplete: watch.state === "live",
          error: watch.error,
          watch,
        };
  const readWithQuorum = () => {
    visit.quorum = true;
    rerender({});
  };
  return { entry, query, history: hasHistory && history, readWithQuorum };
}
