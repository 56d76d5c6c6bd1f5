// Summaries of the events: their rate, and the busiest directories.

import { commandPrefixes } from "../../data/command-prefixes.js";
import { stores } from "../../data/keys.js";
import { storeIndex } from "../../data/session.js";
import { format, memberTime } from "../../lib/format.js";
import { parentOf } from "../../lib/paths.js";
import { html, useNow } from "../../lib/preact.js";
import { Command, isQuotable, kvctl, shellQuote } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { Sidebar } from "../../widgets/sidebar.js";
import { filterLink } from "./filters.js";

const BARS = 150;
const BAR_SECONDS = 2;
const BAR_WIDTH = 6;
const BAR_GAP = 2;
const CHART_WIDTH = BARS * (BAR_WIDTH + BAR_GAP) - BAR_GAP;
const CHART_HEIGHT = 52;
const SCALE_EVENTS_MIN = 10;
const BURST_FACTOR = 3;
const MEAN_SECONDS = 5;
const BUSIEST_SHOWN = 5;

const currentSecond = () => Math.floor(memberTime() / 1000);

/** Counts the events of the last five minutes. */
export class EventRate {
  #countBySecond = new Map();

  countEvent() {
    const second = currentSecond();
    this.#countBySecond.set(second, (this.#countBySecond.get(second) ?? 0) + 1);
  }

  /** Return the count of each bar, and the mean of the last full seconds. */
  summarize() {
    const now = currentSecond();
    const firstBar = Math.floor(now / BAR_SECONDS) - BARS + 1;
    const bars = new Array(BARS).fill(0);
    let recent = 0;
    for (const [second, count] of this.#countBySecond) {
      const bar = Math.floor(second / BAR_SECONDS) - firstBar;
      if (bar < 0) this.#countBySecond.delete(second);
      else if (bar < BARS) bars[bar] += count;
      if (second < now && second >= now - MEAN_SECONDS) recent += count;
    }
    return { bars, mean: recent / MEAN_SECONDS };
  }
}

/** A bar chart of an EventRate, in which bursts stand out. */
export function RateChart({ rate, isLive }) {
  useNow();
  const { bars, mean } = rate.summarize();
  const highest = Math.max(...bars);
  const counts = bars.filter(Boolean).sort((a, b) => a - b);
  const median = counts[Math.floor(counts.length / 2)];
  const renderBar = (count, position) => {
    const fraction = count / Math.max(highest, SCALE_EVENTS_MIN);
    const height = count && 1 + fraction * (CHART_HEIGHT - 2);
    const isBurst = count > Math.max(SCALE_EVENTS_MIN, BURST_FACTOR * median);
    return html`
      <rect
        class=${isBurst && "hot"}
        x=${position * (BAR_WIDTH + BAR_GAP)}
        y=${CHART_HEIGHT - height}
        width=${BAR_WIDTH}
        height=${height}
      />`;
  };
  const meanText = mean > 0 && mean < 1 ? "< 1" : format.number(mean);
  const peak = format.number(highest / BAR_SECONDS);
  return html`
    <div class="pulse">
      <svg
        viewBox="0 0 ${CHART_WIDTH} ${CHART_HEIGHT}"
        preserveAspectRatio="none"
        role="img"
        aria-label="Events in the last five minutes, peak ${peak} per second"
      >
        ${bars.map(renderBar)}
      </svg>
      <p>
        <b>${isLive ? meanText : "?"}</b><br />
        <span class="dim">events per second</span>
      </p>
    </div>`;
}

function BusiestDirectories({ root, rows }) {
  const counts = new Map();
  for (const { path, note } of rows) {
    const directory = !note && parentOf(root, path);
    if (directory) counts.set(directory, (counts.get(directory) ?? 0) + 1);
  }
  const busiest = Array.from(counts, ([path, count]) => ({ path, count }))
    .sort((a, b) => b.count - a.count)
    .slice(0, BUSIEST_SHOWN);
  if (!busiest.length) return null;
  const renderDirectory = ({ path, count }) => html`
    <li key=${path}>
      <a class="mono" href=${filterLink({ root, below: path })}>
        <${Name} text=${path} />
      </a>
      <span>${format.number(count)}</span>
      <i style=${{ "--part": format.percent(count / busiest[0].count) }} />
    </li>`;
  return html`
    <section>
      <h2>Busiest directories in this list</h2>
      <ul class="busy">${busiest.map(renderDirectory)}</ul>
    </section>`;
}

function watchCommand({ root, below, isPartial, isExact }, index) {
  const watch = `${kvctl(root)} watch`;
  if (root === "v3") {
    const scope = isExact ? "" : " --prefix";
    return `${watch}${scope} --rev ${index + 1} ${shellQuote(below)}`;
  }
  const path = shellQuote(stores.v2.watchedPath({ path: below, isPartial }));
  return `${watch} --recursive --forever --after-index ${index} ${path}`;
}

/**
 * The busiest directories among the `rows`, and the command that continues the list.
 */
export function EventsSidebar({ filter, rows }) {
  const index = rows[0]?.index ?? storeIndex(filter.root);
  const isV3Prefix = filter.root === "v3" && !filter.isExact;
  const commands = (isV3Prefix ? commandPrefixes(filter.below) : [filter.below])
    .filter(isQuotable)
    .map((below) => watchCommand({ ...filter, below }, index));
  const section = html`
    <section>
      <h2>Watch from the command line</h2>
      ${commands.map((text) => html`<${Command} text=${text} />`)}
    </section>`;
  return html`
    <${Sidebar} label="More about events">
      <${BusiestDirectories} root=${filter.root} rows=${rows} />
      ${commands.length > 0 && section}
    <//>`;
}
