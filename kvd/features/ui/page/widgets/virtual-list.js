// Long lists, of which only the visible rows are in the document.

import { clamp } from "../lib/format.js";
import { useLayoutEffect, useRef, useState } from "../lib/preact.js";

const INITIAL_ROWS = 40;
const OVERSCAN_ROWS_MAX = 10;

/** Return the style that stands in for the rows above and below the rendered ones. */
export const rowPadding = (rowsAbove, rowsBelow, rowPx) => ({
  paddingTop: `${rowsAbove * rowPx}px`,
  paddingBottom: `${rowsBelow * rowPx}px`,
});

/**
 * Choose which of `count` rows to render: those from `first` up to, but without, `end`.
 *
 * Give `listRef` and the style `padding` to the list, which must be inside an element
 * of class "scroll". Rows just outside the viewport are included, up to `rowsMax`.
 */
export function useVirtualList(count, rowPx, rowsMax = 60) {
  const listRef = useRef(null);
  const [start, setStart] = useState(0);
  const [length, setLength] = useState(INITIAL_ROWS);
  useLayoutEffect(() => {
    const list = listRef.current;
    const scroller = list?.closest(".scroll");
    if (!scroller) return undefined;
    const measure = () => {
      const hiddenPx =
        scroller.getBoundingClientRect().top - list.getBoundingClientRect().top;
      const visible = Math.ceil(scroller.clientHeight / rowPx) + 1;
      const overscan = clamp(Math.floor((rowsMax - visible) / 2), 0, OVERSCAN_ROWS_MAX);
      const firstVisible = Math.min(Math.floor(hiddenPx / rowPx), count - visible);
      setStart(Math.max(0, firstVisible - overscan));
      setLength(visible + 2 * overscan);
    };
    measure();
    const observer = new ResizeObserver(measure);
    observer.observe(scroller);
    scroller.addEventListener("scroll", measure, { passive: true });
    return () => {
      observer.disconnect();
      scroller.removeEventListener("scroll", measure);
    };
  }, [count, rowPx, rowsMax]);
  const first = Math.min(start, count);
  const end = Math.min(count, first + length);
  return { listRef, first, end, padding: rowPadding(first, count - end, rowPx) };
}
