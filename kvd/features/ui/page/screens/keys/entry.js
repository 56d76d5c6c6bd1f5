import { stores } from "../../data/keys.js";
import { follow, REPLAYED } from "../../data/watch.js";
import { compareLines, linesOf } from "../../lib/lines.js";
import { useLayoutEffect, useRef, useState } from "../../lib/preact.js";

export const PAUSE_MS = 250;
const RETRY_MS = 3000;
export const HISTORY_MAX = 50;

const textsOf = (value) =>
  linesOf(value).map((line) => line.map(([, text]) => text).join(""));

// The lines that a live update changed, which are highlighted briefly.
function freshLines(old, now) {
  if (old?.value == null || now.value == null || old.modified === now.modified)
    return null;
  const marked = new Set();
  let at = 0;
  for (const [kind] of compareLines(textsOf(old.value), textsOf(now.value))) {
    if (kind === "+") marked.add(at);
    if (kind !== "-") at += 1;
  }
  return marked;
}

// Load a key or directory, and reload a key when it changes: [{entry, problem, fresh, history}, reload].
// v2 keeps no history of a key, so that consists of the changes that its watch reports.
export function useEntry(root, path) {
  const [state, setState] = useState({});
  const reload = useRef(null);
  useLayoutEffect(() => {
    const store = stores[root];
    let now = { root, path };
    let [quorum, loading, timer, unfollow, closed] = [
      false,
      Promise.resolve(),
      null,
      null,
      false,
    ];
    const update = (more) => closed || setState((now = { ...now, ...more }));
    const later = (ms) =>
      (timer ??= setTimeout(() => ((timer = null), reload.current()), ms));
    const onChanges = (changes) => {
      if (!store.history)
        update({
          history: {
            changes: [...changes, ...(now.history?.changes ?? [])].slice(
              0,
              HISTORY_MAX,
            ),
          },
        });
      if (changes.at(-1).index > now.index) later(PAUSE_MS);
    };
    const load = async () => {
      if (closed) return;
      try {
        const entry = {
          ...(await store.entry(path, { quorum })),
          root,
          at: Date.now(),
          quorum,
        };
        update({
          entry,
          index: entry.index,
          problem: null,
          fresh: freshLines(now.entry, entry),
        });
      } catch (problem) {
        const isTemporary = !problem.status || problem.status >= 500;
        if (isTemporary && !closed) later(RETRY_MS);
        // Keep the last data while the member or the quorum is unavailable.
        if (!isTemporary || !now.entry)
          update({ entry: null, problem, index: problem.data?.index });
        if (problem.code !== "not-found") return;
      }
      if (closed || now.entry?.dir || now.problem?.data.dir) return;
      const refresh = () => later(PAUSE_MS);
      const options = {
        after: store.history ? now.index : now.index - REPLAYED,
        previous: false,
      };
      unfollow ??= follow(root, path, options, {
        changes: onChanges,
        missed: refresh,
        broken: refresh,
      });
      loadHistory();
    };
    let histories = Promise.resolve();
    const loadHistory = () => {
      const extend = async () =>
        closed ||
        now.history?.index === now.index ||
        update({
          history: await store.history(path, now.index, now.history),
          unknown: false,
        });
      if (store.history)
        histories = histories.then(extend).catch(() => update({ unknown: true }));
    };
    // After one quorum read, reloads use quorum reads too.
    reload.current = (options) => {
      quorum ||= options?.quorum;
      return (loading = loading.then(load));
    };
    reload.current();
    return () => {
      closed = true;
      unfollow?.();
      clearTimeout(timer);
    };
  }, [root, path]);
  return [
    state.root === root && state.path === path ? state : {},
    (options) => reload.current(options),
  ];
}
