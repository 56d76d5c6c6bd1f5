import { sleep } from "./http.js";
import { stores } from "./keys.js";

// How many indexes or revisions before the present a screen replays when it opens.
export const REPLAYED = 200;

const SILENCE_MS = 20_000;

// Report the changes of a path after index `after`, and resume after any interruption. `on` has the
// handlers `changes(list)`, `missed(index)` for discarded history, and `broken(error)`. A hidden tab
// disconnects, because browsers allow only six connections per host. Returns a function that stops.
export function follow(root, path, { after, ...options }, on) {
  const cursor = { after: Math.max(0, after) };
  const stopped = new AbortController();
  let attempt = null;
  const run = async () => {
    while (!stopped.signal.aborted) {
      const current = (attempt = new AbortController());
      const signal = AbortSignal.any([current.signal, stopped.signal]);
      let timer;
      const data = () => {
        clearTimeout(timer);
        timer = setTimeout(() => current.abort(), SILENCE_MS);
      };
      let problem = null;
      if (!document.hidden) {
        data();
        const handlers = {
          data,
          changes: (list) => signal.aborted || on.changes(list),
          missed: (index) => on.missed?.(index),
        };
        problem = await stores[root]
          .watch(path, { ...options, cursor, signal }, handlers)
          .catch((error) => error);
      }
      if (problem?.status && !signal.aborted) on.broken?.(problem);
      clearTimeout(timer);
      current.abort();
      if (problem?.code === "forbidden") return;
      await sleep(problem?.status ? 5000 : 1000);
    }
  };
  document.addEventListener(
    "visibilitychange",
    () => document.hidden && attempt.abort(),
    { signal: stopped.signal },
  );
  run();
  return () => stopped.abort();
}
