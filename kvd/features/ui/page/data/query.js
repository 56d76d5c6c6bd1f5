import { useEffect, useState } from "../lib/preact.js";
import { api } from "./http.js";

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
