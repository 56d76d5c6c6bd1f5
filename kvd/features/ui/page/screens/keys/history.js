// The history of a key, below its value.

import { V2_HISTORY_MAX } from "../../data/entry.js";
import { historySource } from "../../data/history.js";
import { useQuery } from "../../data/query.js";
import { V2_REPLAYED } from "../../data/watch.js";
import { isCopyable } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { isPrefix, link } from "../../lib/paths.js";
import { html, useLayoutEffect, useRef, useState } from "../../lib/preact.js";
import { HistoryExtent, HistoryPager, ValueChange } from "../../widgets/history.js";
import { Name } from "../../widgets/name.js";
import { StampText } from "../../widgets/stamp.js";
import { WatchNotice } from "../../widgets/status.js";
import { UndoButton, UndoDialog } from "../../widgets/undo.js";
import { Heading } from "./content.js";

const DIRECTORY_EFFECTS = {
  created: "was created",
  set: "was updated",
  deleted: "was deleted, with all of its keys",
  expired: "expired, with all of its keys",
};

/**
 * Keep the page of a v3 key's history that starts at the revision `newest`, or else at
 * the present. Returns `{filter, page, error}`, or nothing for any other Entry.
 */
export function useV3History(entry, newest) {
  const hasHistory = entry?.root === "v3" && !isPrefix("v3", entry.path);
  const filter = { below: entry?.path, isExact: true, newest };
  const isBehind = (page) => !newest && page.newest < (entry.modified ?? entry.index);
  const { data: page, error } = useQuery(
    hasHistory && historySource(filter, { withValues: true, isBehind }),
  );
  return hasHistory ? { filter, page, error } : undefined;
}

function HistoryItem({ change, stamp, onRestore, onUndo }) {
  const { index, action, version, dir, path, kind, before, after } = change;
  const restoreButton = html`
    <button class="button plain" onClick=${() => onRestore(change)}>
      Restore
    </button>`;
  const effect = dir
    ? html`<p>The directory <${Name} text=${path} /> ${DIRECTORY_EFFECTS[kind]}.</p>`
    : html`<${ValueChange} ...${change} />`;
  const hasOneSide = !(before && after) && !change.isBeforeLost;
  return html`
    <li>
      <span class="dim" title=${version && `Version ${version}`}>
        ${format.number(index)}
      </span>
      <div>
        ${stamp && html`<p class="dim"><${StampText} stamp=${stamp} /></p>`}
        ${hasOneSide && html`<span class="dim">${action}</span>`}
        ${effect}
        ${onRestore && isCopyable(after) && restoreButton}
        ${onUndo && html`<${UndoButton} onClick=${() => onUndo(index)} />`}
      </div>
    </li>`;
}

function describeV2History({ changes, watch }) {
  if (watch.state === "paused") return "Not current";
  if (watch.error) return `Could not be loaded. ${watch.error.message}`;
  if (watch.state !== "live") return "Loading…";
  if (changes.length === V2_HISTORY_MAX) return `The last ${V2_HISTORY_MAX} changes`;
  const scope = `among the store's last ${V2_REPLAYED} writes and later ones`;
  return `${format.count(changes.length, "change")} ${scope}`;
}

/** A v2 key's `history` from `useEntry`. `onRestore`, if given, gets a Change. */
export function V2History({ entry, history, onRestore }) {
  const { changes, watch } = history;
  if (entry.kind === "missing" && watch.state === "live" && !changes.length)
    return null;
  const renderChange = (change) => html`
    <${HistoryItem}
      key=${change.index}
      change=${change}
      onRestore=${change.index !== entry.modified && onRestore}
    />`;
  return html`
    <${Heading} title="History" note=${describeV2History(history)} />
    ${watch.state === "paused" && html`<${WatchNotice} watch=${watch} />`}
    <ol class="changes">${changes.map(renderChange)}</ol>`;
}

function describeV3History({ filter, page, error }) {
  if (error) return `Could not be loaded. ${error.message}`;
  if (!page || page.end === "reading") return "Loading…";
  const count = format.count(page.revisions.length, "change");
  if (filter.newest) return `${count} up to revision ${format.number(page.newest)}`;
  return page.end === "more" ? `The last ${count}` : count;
}

/** A v3 key's `history` from `useV3History`. With `onRestore`, it also offers undo. */
export function V3History({ entry, history, onRestore }) {
  const { filter, page } = history;
  const [reviewed, setReviewed] = useState(null);
  const section = useRef(null);
  useLayoutEffect(() => {
    if (filter.newest) section.current?.scrollIntoView();
  }, [filter.newest, Boolean(page)]);
  const isEmpty = page?.end === "start" && !page.revisions.length && !filter.newest;
  if (entry.kind === "missing" && isEmpty) return null;
  const renderRevision = ({ index, first, stamp }) => html`
    <${HistoryItem}
      key=${index}
      change=${first}
      stamp=${stamp}
      onRestore=${index !== entry.modified && onRestore}
      onUndo=${onRestore && index > page.compacted && setReviewed}
    />`;
  const undoDialog = html`
    <${UndoDialog}
      revision=${reviewed}
      canEdit=${Boolean(onRestore)}
      onClose=${() => setReviewed(null)}
    />`;
  return html`
    <section ref=${section}>
      <${Heading} title="History" note=${describeV3History(history)} />
      <ol class="changes">${page?.revisions.map(renderRevision)}</ol>
      <div class="extent">
        <p>${page && html`<${HistoryExtent} page=${page} filter=${filter} />`}</p>
        <${HistoryPager}
          page=${page}
          filter=${filter}
          linkTo=${(rev) => link.keys("v3", entry.path, { rev })}
        />
      </div>
    </section>
    ${reviewed && undoDialog}`;
}
