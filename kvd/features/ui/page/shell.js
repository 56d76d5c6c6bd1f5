// The registry of screens. Each screen is a module that calls `registerScreen`.
import { api } from "./api.js";
import { useEffect, useState } from "./parts.js";

export * from "./parts.js";
export * from "./format.js";
export { api } from "./api.js";
export { follow, REPLAYED, stores } from "./stores.js";
export { Diff, Value } from "./value.js";

const POLL_MS = 2000;

// Request an endpoint repeatedly. Start over, after `delayMs`, whenever `key` changes.
export function usePolled(name, params, key, delayMs = 0) {
  const [state, setState] = useState({});
  useEffect(() => {
    const controller = new AbortController();
    const load = async () => {
      try {
        if (!document.hidden)
          setState({ found: await api(name, params, { signal: controller.signal }) });
      } catch (problem) {
        if (controller.signal.aborted) return;
        setState({ problem });
        if (problem.status === 401 || problem.status === 403) return;
      }
      if (!controller.signal.aborted) timer = setTimeout(load, POLL_MS);
    };
    let timer = setTimeout(load, delayMs);
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [key]);
  return state;
}

export const screens = [];

// name: the route after "#/". title: shown in the header. hotkey: pressed after "g". component:
// gets `route`, `me`, `status` (the latest cluster status, or null) and `allowed` (whether editing is
// enabled). keys: [[key, description]].
export const registerScreen = (screen) => screens.push(screen);
