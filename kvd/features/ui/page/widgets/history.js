// The parts of a history that the History screen and a key's page share.

import { isOmitted } from "../lib/bytes.js";
import { format } from "../lib/format.js";
import { html, useMemo, useState } from "../lib/preact.js";
import { Button } from "./controls.js";
import { Diff } from "./value.js";

const CHANGE_LINES = 12;
const COMPARED_BYTES_MAX = 256_000;

/** The note for a Change that `isBeforeLost`, which would look like a creation. */
export const BeforeLost = () =>
  html`<p class="dim">The value before this change was compacted.</p>`;

function ValueDiff({ before, after }) {
  const [isRequested, setRequested] = useState(false);
  const sizes = [before, after].filter(Boolean).map(({ size }) => format.bytes(size));
  if (isOmitted(before) || isOmitted(after)) return html`<p>${sizes.join(" → ")}</p>`;
  if (!isRequested && (before?.size ?? 0) + (after?.size ?? 0) > COMPARED_BYTES_MAX) {
    return html`
      <p>${sizes.join(" → ")}</p>
      <${Button} class="button plain" onClick=${() => setRequested(true)}>
        Show diff
      <//>`;
  }
  return html`
    <${Diff} before=${before?.text} after=${after?.text} linesMax=${CHANGE_LINES} />`;
}

/** The difference that a Change has made to a value. */
export const ValueChange = ({ before, after, isBeforeLost }) => html`
  ${isBeforeLost && html`<${BeforeLost} />`}
  <${ValueDiff} before=${before} after=${after} />`;

function describeEnd({ oldest, end, compacted, revisions }, { since, isExact }) {
  if (end === "compaction") {
    // Before its first version, a key may have existed and been deleted.
    const isCertain = isExact && revisions.at(-1)?.first.version > 1;
    return (
      `back to a compaction at revision ${format.number(compacted)}, ` +
      `which has discarded ${isCertain ? "the" : "any"} older changes.`
    );
  }
  if (end !== "start") {
    return `back to ${format.number(oldest)}${end === "reading" ? " so far…" : "."}`;
  }
  return `back to ${since ? format.moment(since) : "the first revision"}.`;
}

/** How far back a HistoryPage of a `filter` has looked, and what ends it. */
export function HistoryExtent({ page, filter }) {
  if (page.end === "rejected") return null;
  const start =
    page.newest > page.compacted && `from revision ${format.number(page.newest)}`;
  return ["Searched", start, describeEnd(page, filter)].filter(Boolean).join(" ");
}

const PageLink = ({ href, children }) =>
  href
    ? html`<a class="button" href=${href}>${children}</a>`
    : html`<${Button} disabled>${children}<//>`;

/**
 * The links to the pages around a HistoryPage of a `filter`, if there are any.
 *
 * `linkTo` returns the link to the page that starts at a revision, or at the present.
 */
export function HistoryPager({ page, filter, linkTo }) {
  // A history can be read only backward, so the way back is remembered.
  const newerStarts = useMemo(() => new Map(), [linkTo()]);
  const older = page?.end === "more" && page.oldest - 1;
  if (older) newerStarts.set(older, page.newest);
  if (!older && !filter.newest) return null;
  const newer = newerStarts.get(filter.newest);
  return html`
    <nav class="tools" aria-label="Pages of the history">
      <${PageLink} href=${filter.newest && linkTo()}>Newest<//>
      <${PageLink} href=${newer && linkTo(newer)}>Newer<//>
      <${PageLink} href=${older && linkTo(older)}>Older<//>
    </nav>`;
}
