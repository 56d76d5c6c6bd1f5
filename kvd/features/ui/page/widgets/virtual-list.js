import { useLayoutEffect, useRef, useState } from "../lib/preact.js";

// Find the visible rows of a long list: [ref, first, last]. Attach the ref to the list, inside an
// element of class "scroll". Padding stands in for the other rows.
export function useWindow(count, height, max = 60) {
  const list = useRef(null);
  const [[first, shown], setSeen] = useState([0, Math.min(max, 40)]);
  useLayoutEffect(() => {
    const scroller = list.current?.closest(".scroll");
    if (!scroller) return undefined;
    const look = () => {
      if (!list.current) return;
      const above =
        scroller.getBoundingClientRect().top - list.current.getBoundingClientRect().top;
      const visible = Math.ceil(scroller.clientHeight / height) + 1;
      const spare = Math.max(0, Math.min(10, Math.floor((max - visible) / 2)));
      const from = Math.max(
        0,
        Math.min(Math.floor(above / height), count - visible) - spare,
      );
      const next = [from, visible + 2 * spare];
      setSeen((seen) => (seen[0] === next[0] && seen[1] === next[1] ? seen : next));
    };
    look();
    const sizes = new ResizeObserver(look);
    sizes.observe(scroller);
    scroller.addEventListener("scroll", look, { passive: true });
    return () => {
      sizes.disconnect();
      scroller.removeEventListener("scroll", look);
    };
  }, [count, height, max]);
  const from = Math.min(first, count);
  return [list, from, Math.min(count, from + shown)];
}
