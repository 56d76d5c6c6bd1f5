// The list of revisions, each of which opens to its keys and their differences.

import { revisionSource } from "../../data/history.js";
import { useLastData, useQuery } from "../../data/query.js";
import { format } from "../../lib/format.js";
import { link, updateLink } from "../../lib/paths.js";
import { html, useLayoutEffect, useRef, useState } from "../../lib/preact.js";
import { Button, Icon } from "../../widgets/controls.js";
import { ValueChange } from "../../widgets/history.js";
import { useShortcuts } from "../../widgets/keyboard.js";
import { ClippedName, Name } from "../../widgets/name.js";
import { CAUSES, StampText } from "../../widgets/stamp.js";
import { Failure, Waiting } from "../../widgets/status.js";
import { UndoButton } from "../../widgets/undo.js";
import { filterLink } from "./filters.js";

const LISTED_KEYS = 20;
const MORE_KEYS_FACTOR = 5;
const HEADINGS = ["Revision", "Time", "User", "Change", "Keys"];

function describeAction({ action, version }) {
  if (action === "delete") return "deleted";
  return version === 1 ? "created" : "changed";
}

function KeyChange({ change, canEdit }) {
  const { path, index, before } = change;
  const restoreLink = html`
    <a class="restore" href=${link.keys("v3", path, { rev: index })}>
      Restore an earlier value…
    </a>`;
  return html`
    <li>
      <p>
        <a class="mono" href=${link.keys("v3", path)}><${Name} text=${path} /></a>
        ${" "}<span class="dim">${describeAction(change)}</span>
        ${canEdit && before && !path.endsWith("/") && restoreLink}
      </p>
      <${ValueChange} ...${change} />
    </li>`;
}

function RevisionDetails({ revision, page, filter, onUndo }) {
  const { index, stamp, count, isCut } = revision;
  const [length, setLength] = useState(LISTED_KEYS);
  const query = useQuery(revisionSource(filter, revision, page, length));
  const changes = useLastData(query, index);
  const renderChange = (change) =>
    html`<${KeyChange} key=${change.path} change=${change} canEdit=${onUndo} />`;
  const hasMore = changes && (isCut || changes.length < count);
  const moreButton = html`
    <${Button}
      class="button plain"
      disabled=${!query.data}
      onClick=${() => setLength(length * MORE_KEYS_FACTOR)}
    >
      ${isCut ? "More keys" : format.count(count - changes?.length, "more key")}
    <//>`;
  const undoButton = html`
    <${UndoButton} class="button" onClick=${() => onUndo(index)} />`;
  return html`
    <div class="opened">
      <header>
        <p class="dim">
          Revision ${format.number(index)}
          ${stamp ? html`, <${StampText} stamp=${stamp} />` : " has no time or user."}
        </p>
        ${onUndo && index > page.compacted && undoButton}
      </header>
      ${changes && html`<ul>${changes.map(renderChange)}</ul>`}
      ${!changes && !query.error && html`<${Waiting} />`}
      <${Failure} feeds=${[query]} />
      ${hasMore && moreButton}
    </div>`;
}

function Author({ stamp }) {
  if (stamp?.user) return html`<${ClippedName} text=${stamp.user} />`;
  return html`<span class="dim">${CAUSES[stamp?.cause]}</span>`;
}

function RevisionSummary({ revision: { index, stamp, first, count, isCut, actions } }) {
  const others = `and ${format.number(count - 1)}${isCut ? "+" : ""} more`;
  return html`
    <summary>
      <span class="index"><${Icon} name="twist" />${format.number(index)}</span>
      <span class="dim when" title=${format.moment(stamp?.time)}>
        ${stamp ? format.when(stamp.time) : "unknown"}
      </span>
      <span class="who"><${Author} stamp=${stamp} /></span>
      <span class="act">${[...actions].sort().reverse().join(", ")}</span>
      <span class="keys">
        <${ClippedName} text=${first.path} cutsStart />
        ${count > 1 && html`<span class="dim">${others}</span>`}
      </span>
    </summary>`;
}

function RevisionRow({ isLinked, ...props }) {
  const { revision, page, filter } = props;
  const [isOpen, setOpen] = useState(isLinked);
  const row = useRef(null);
  useLayoutEffect(() => {
    if (isLinked) row.current.scrollIntoView({ block: "center" });
  }, []);
  const onToggle = ({ target: { open } }) => {
    setOpen(open);
    // The URL links to this row on this page, whatever is written later.
    const pinned = filterLink({ ...filter, newest: page.newest }, revision.index);
    updateLink(open ? pinned : filterLink(filter));
  };
  return html`
    <details ref=${row} open=${isOpen} onToggle=${onToggle}>
      <${RevisionSummary} revision=${revision} />
      ${isOpen && html`<${RevisionDetails} ...${props} />`}
    </details>`;
}

/** Focus the row that is `step` rows below the focused one, or else the first row. */
function moveFocus(list, step) {
  const rows = [...list.querySelectorAll("details")];
  const position = rows.findIndex((row) => row.contains(document.activeElement));
  rows[position < 0 ? 0 : position + step]?.querySelector("summary").focus();
}

/**
 * The revisions of a HistoryPage, of which the one with the index `linked` starts open.
 *
 * `onUndo`, if given, gets the index of a revision to undo.
 */
export function RevisionList({ page, filter, linked, onUndo }) {
  const list = useRef(null);
  useShortcuts({
    j: () => moveFocus(list.current, 1),
    k: () => moveFocus(list.current, -1),
  });
  const renderRevision = (revision) => html`
    <${RevisionRow}
      key=${revision.index}
      revision=${revision}
      page=${page}
      filter=${filter}
      isLinked=${revision.index === linked}
      onUndo=${onUndo}
    />`;
  return html`
    <div class="revisions" ref=${list}>
      <div class="names" aria-hidden="true">
        ${HEADINGS.map((name) => html`<span>${name}</span>`)}
      </div>
      ${page.revisions.map(renderRevision)}
    </div>`;
}
