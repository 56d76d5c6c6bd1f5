// The open key or directory, with the watch that keeps it live and its history.

import { binaryOf, snapshotOf } from "../lib/bytes.js";
import { isPrefix } from "../lib/paths.js";
import { useMemo, useState, useTimer } from "../lib/preact.js";
import { listChanges } from "./changes.js";
import { entrySource } from "./keys.js";
import { useLastData, useQuery } from "./query.js";
import { hasLostQuorum } from "./session.js";
import { REPLAYED, useWatch } from "./watch.js";

/** How many changes of a key are shown. */
export const HISTORY_MAX = 50;

// A walk pauses after this many bytes of values, until the user requests more.
const WALK_BYTES = 2_000_000;
const RENDER_MS = 100;
const NO_HISTORY = { index: 0, versions: [], state: "complete" };

const toVersion = ({ index, kv, stamp }) => ({
  index,
  stamp,
  version: kv?.version,
  after: kv && snapshotOf(kv.binary, { withBytes: true }),
});

/** Collects a v3 key's versions, newest first, until it reaches an earlier walk. */
class HistoryWalk {
  versions = [];
  /** @type {"reading" | "paused" | "complete"} */
  state = "reading";
  /** The store's revision when the walk started. */
  index;
  /** The revision of the compaction that ended the walk, or 0. */
  compacted = 0;
  #path;
  #earlier;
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

  /** Read one more page of versions. A step that fails can be repeated. */
  async step(context) {
    const { changes, index, compacted, next } = await this.#readPage(context);
    if (this.#earlier !== NO_HISTORY && this.#earlier.index < compacted) {
      // The compaction may have left a gap between the two walks, so start over.
      this.#earlier = NO_HISTORY;
      this.versions = [];
      return;
    }
    if (!this.versions.length) this.index = index;
    for (const version of changes.map(toVersion)) {
      this.versions.push(version);
      this.#bytesLeft -= version.after?.size ?? 0;
    }
    if (!next || this.versions.length > HISTORY_MAX) {
      const isFirstWalk = this.#earlier === NO_HISTORY;
      this.#finish(isFirstWalk ? { ...NO_HISTORY, compacted } : this.#earlier);
    } else if (this.#bytesLeft <= 0) {
      this.#finish({ versions: [], state: "paused" });
    }
  }

  /** Continue a paused walk. */
  resume() {
    this.#bytesLeft = WALK_BYTES;
    this.state = "reading";
  }

  async #readPage(context) {
    const key = btoa(binaryOf(this.#path));
    const oldest = this.versions.at(-1);
    const request = {
      key,
      min_revision: this.#earlier.index + 1,
      max_revision: oldest && oldest.index - 1,
      limit: HISTORY_MAX + 1 - this.versions.length,
    };
    try {
      return await listChanges(request, context);
    } catch (error) {
      if (error.code !== "compacted") throw error;
      // A request without a limit lists nothing, but names the compacted revision.
      return listChanges({ key }, context);
    }
  }

  /** Append the `versions` that precede this walk's, and adopt the rest. */
  #finish({ versions, state, compacted = 0 }) {
    // The additional version is the previous value of the oldest change.
    this.versions = [...this.versions, ...versions].slice(0, HISTORY_MAX + 1);
    this.#earlier = NO_HISTORY;
    const isFull = this.versions.length > HISTORY_MAX;
    this.state = isFull ? "complete" : state;
    this.compacted = isFull ? 0 : compacted;
  }
}

const historySource = ({ path, modified, index }) => ({
  key: ["v3", "history", path],
  isPartial: (walk) => walk.state === "reading",
  isOutdated: (walk) => walk.index < (modified ?? index),
  async load(context, previous) {
    const isResuming = previous?.state === "reading";
    const walk = isResuming ? previous : new HistoryWalk(path, previous ?? NO_HISTORY);
    await walk.step(context);
    return walk;
  },
});

/**
 * Keep the Entry at a path current. Returns `{entry, query, history, readWithQuorum}`.
 *
 * `history` is `{changes, isComplete, error}`, with `loadOlder` if it has paused at
 * large values, and with the revision that was `compacted` if it ends there. v2 keeps
 * no history of a key, so its changes are those of its `watch`.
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
          compacted: walk?.compacted,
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
