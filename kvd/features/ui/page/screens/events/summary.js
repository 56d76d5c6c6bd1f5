import { format, memberTime } from "../../lib/format.js";
import { parentOf } from "../../lib/paths.js";
import { html, useNow } from "../../lib/preact.js";
import { Command, shellQuote } from "../../widgets/controls.js";
import { address } from "./filters.js";

const terminal = ({ root, below }, index) =>
  root === "v2"
    ? `kvctl --api 2 watch --recursive --forever --after-index ${index} ${shellQuote(below)}`
    : `kvctl watch --prefix --rev ${index + 1} ${shellQuote(below)}`;

function Busiest({ root, rows }) {
  const counts = new Map();
  for (const { path, note } of rows) {
    const directory = !note && parentOf(root, path);
    if (directory) counts.set(directory, (counts.get(directory) ?? 0) + 1);
  }
  const busiest = Array.from(counts, ([path, count]) => ({ path, count }))
    .sort((a, b) => b.count - a.count)
    .slice(0, 5);
  if (!busiest.length) return null;
  const most = busiest[0].count;
  return html`<section>
    <h2>Busiest directories in this list</h2>
    <ul class="busy">
      ${busiest.map(
        ({ path, count }) => html`<li key=${path}>
          <a class="mono" href=${address({ root, below: path, kinds: [] })}>${path}</a>
          <span>${format.number(count)}</span>
          <i style=${{ "--part": `${(100 * count) / most}%` }} />
        </li>`,
      )}
    </ul>
  </section>`;
}

export function Aside({ params, rows, index }) {
  return html`<aside class="aside scroll" aria-label="More about events">
    <${Busiest} root=${params.root} rows=${rows} />
    <section>
      <h2>Watch from the command line</h2>
      <${Command} text=${terminal(params, index)} />
    </section>
  </aside>`;
}

const BARS = 150; // two seconds per bar

export class Rate {
  counts = new Map();

  add(count) {
    const second = Math.floor(memberTime() / 1000);
    this.counts.set(second, (this.counts.get(second) ?? 0) + count);
  }

  // The bars for five minutes, and the change rate over the last five full seconds.
  look() {
    const now = Math.floor(memberTime() / 1000);
    const bars = new Array(BARS).fill(0);
    let recent = 0;
    for (const [second, count] of this.counts) {
      const at = BARS - 1 - Math.floor(now / 2) + Math.floor(second / 2);
      if (at < 0) this.counts.delete(second);
      else if (at < BARS) bars[at] += count;
      if (second < now && second >= now - 5) recent += count;
    }
    return [bars, recent / 5];
  }
}

export function RateChart({ rate }) {
  useNow();
  const [bars, mean] = rate.look();
  const highest = Math.max(...bars);
  const usual = bars.filter(Boolean).toSorted((a, b) => a - b);
  const words = `Events in the last five minutes, peak ${format.number(highest / 2)} per second`;
  return html`<div class="pulse">
    <svg viewBox="0 0 1198 52" preserveAspectRatio="none" role="img" aria-label=${words}>
      ${bars.map((count, at) => {
        const height = count && 1 + (count / Math.max(highest, 10)) * 50;
        const hot = count > 10 && count > usual[usual.length >> 1] * 3;
        return html`<rect class=${hot && "hot"} x=${at * 8} y=${52 - height} width="6" height=${height} />`;
      })}
    </svg>
    <p><b>${mean > 0 && mean < 1 ? "< 1" : format.number(mean)}</b><br /><span class="dim">events per second</span></p>
  </div>`;
}
