// The open key or directory, with the watch that keeps it live.

import { isPrefix } from "../lib/paths.js";
import { useMemo, useState, useTimer } from "../lib/preact.js";
import { entrySource } from "./keys.js";
import { useLastData, useQuery } from "./query.js";
import { hasLostQuorum } from "./session.js";
import { useWatch, V2_REPLAYED } from "./watch.js";

/** How many changes of a v2 key are kept. */
export const V2_HISTORY_MAX = 50;

const RENDER_MS = 100;

/**
 * Keep the Entry at a path current, as `{entry, query, v2History, readWithQuorum}`.
 *
 * v2 keeps no history of a key, so `v2History` is the key's `watch` with the `changes`
 * that it has reported. Without a live watch, the entry is polled.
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

  const isWatched = entry && entry.kind !== "directory" && !isPrefix(root, path);
  const target = isWatched && {
    root,
    path,
    after: root === "v2" ? entry.index - V2_REPLAYED : entry.index,
    withBytes: true,
    onChanges(changes) {
      visit.lastChange = changes.at(-1).index;
      if (root === "v3") return;
      visit.changes = [...changes, ...visit.changes].slice(0, V2_HISTORY_MAX);
      renderTimer.start();
    },
    onMissed(index) {
      visit.lastChange = index;
    },
  };
  const watch = useWatch(target, visit);

  const v2History = isWatched && root === "v2" && { changes: visit.changes, watch };
  const readWithQuorum = () => {
    visit.quorum = true;
    rerender({});
  };
  return { entry, query, v2History, readWithQuorum };
}
