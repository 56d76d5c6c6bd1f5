// The dialog that reviews and undoes a v3 revision.

import { useQuery } from "../data/query.js";
import { mayRevert, seesAllKeys, undoChanges, undoSource } from "../data/undo.js";
import { OUTCOME_UNKNOWN, useWrite } from "../data/writes.js";
import { decodeValue } from "../lib/bytes.js";
import { format } from "../lib/format.js";
import { link } from "../lib/paths.js";
import { html, useLayoutEffect, useMemo, useRef, useState } from "../lib/preact.js";
import { Button, Command, kvctl } from "./controls.js";
import { Name } from "./name.js";
import { StampText } from "./stamp.js";
import { Failure, Waiting } from "./status.js";
import { ExactDiff } from "./value.js";

const LISTED_KEYS = 20;
const PARTIAL_VIEW =
  "You may not read all keys, so this revision may have changed others too. " +
  "They would stay as they are.";
const EDITING_ENDED = "Editing is disabled again. Cancel, and enable it.";
const OBSTACLES = {
  compacted:
    "A compaction has discarded the values from before this revision. " +
    "Restore a backup beside the cluster, and copy the keys from there.",
  leased:
    "These keys have or had a lease, so they stand for live clients. " +
    "Restore or delete each key on its own page instead.",
  empty: "This revision changed no key that you may read.",
  "too-large": "This revision is too large for one transaction.",
  conflict:
    "The undo would discard later changes to these keys. " +
    "To overwrite one anyway, restore its earlier value on its own page.",
  denied: "You may not write these keys.",
};

const closeDialog = ({ target }) => target.closest("dialog").close();

/** The first few `changes`, each with its details, and a button for more. */
function KeyList({ changes, renderDetails }) {
  const [length, setLength] = useState(LISTED_KEYS);
  const renderChange = (change) => html`
    <li>
      <b class="mono">
        <a href=${link.keys("v3", change.path)} onClick=${closeDialog}>
          <${Name} text=${change.path} />
        </a>
      </b>
      ${" "}${renderDetails?.(change)}
    </li>`;
  const moreButton = html`
    <${Button} class="button plain" onClick=${() => setLength(length * 5)}>
      ${format.count(changes.length - length, "more key")}
    <//>`;
  return html`
    <ul>${changes.slice(0, length).map(renderChange)}</ul>
    ${changes.length > length && moreButton}`;
}

function Reversal({ change: { kv, previous } }) {
  const [before, after] = useMemo(
    () => [kv, previous].map((side) => side && decodeValue(side.binary)),
    [kv, previous],
  );
  return html`
    will be ${previous ? "restored" : "deleted"}.
    <${ExactDiff} before=${before} after=${after} />`;
}

function LargeUndoCommands({ revision }) {
  const tool = kvctl("v3");
  const exportEarlier = `${tool} export - --prefix PREFIX --rev ${revision - 1}`;
  return html`
    <p>Or bring back a prefix's deleted keys:</p>
    <${Command} text="${exportEarlier} | ${tool} import - --skip" />
    <p>
      With <code>--overwrite</code> instead, its other keys get their earlier values
      too, which discards later writes to them.
    </p>
    <p>
      Or roll back a whole prefix of up to 4,000 changes, within the size limit of a
      request. That also discards all later writes to it:
    </p>
    <${Command} text="${exportEarlier} | ${tool} apply - PREFIX --prune" />`;
}

function describeConflict({ kv, now }) {
  if (now) return `was written at revision ${format.number(now.modified)}.`;
  return kv ? "was deleted." : "was written, and deleted again.";
}

/** Why the revision of an UndoPlan cannot be undone, and what to do instead. */
function Obstacle({ revision, plan: { obstacle, changes } }) {
  if (obstacle === "undone") {
    return html`<p role="status">All keys already have their earlier values.</p>`;
  }
  const describe = obstacle === "conflict" ? describeConflict : undefined;
  const keyList = html`<${KeyList} changes=${changes} renderDetails=${describe} />`;
  const command = `${kvctl("v3")} undo ${revision} --prefix PREFIX`;
  const partialUndo = html`
    <p>Undo the keys under one prefix instead:</p>
    <${Command} text=${command} />`;
  return html`
    <p class="problem" role="alert">Nothing was changed. ${OBSTACLES[obstacle]}</p>
    ${changes.length > 0 && keyList}
    ${(obstacle === "too-large" || obstacle === "denied") && partialUndo}
    ${obstacle === "too-large" && html`<${LargeUndoCommands} revision=${revision} />`}`;
}

/** Return an UndoPlan with an obstacle if the user may not write all of its keys. */
function withPermissions(plan) {
  if (!plan || plan.obstacle) return plan;
  const denied = plan.changes.filter((change) => !mayRevert(change));
  return denied.length ? { changes: denied, obstacle: "denied" } : plan;
}

function Review({ changes }) {
  const [{ stamp }] = changes;
  const renderReversal = (change) => html`<${Reversal} change=${change} />`;
  return html`
    <p>
      It changed ${format.count(changes.length, "key")}
      ${stamp && html`, at <${StampText} stamp=${stamp} />`}.
      ${" "}The undo changes nothing if any of them has changed since.
    </p>
    <${KeyList} changes=${changes} renderDetails=${renderReversal} />`;
}

function PartialViewChoice({ isChosen, onChange }) {
  return html`
    <p class="notice">${PARTIAL_VIEW}</p>
    <label class="lives">
      <input
        type="checkbox"
        checked=${isChosen}
        onChange=${(event) => onChange(event.target.checked)}
      />
      Undo only the keys that are listed here
    </label>`;
}

function describeFailure({ state, message }) {
  if (state === "unknown") return `${OUTCOME_UNKNOWN} ${message}`;
  return state === "rejected" && `Nothing was changed. ${message}`;
}

function UndoSteps({ revision, canEdit, onClose }) {
  const query = useQuery(undoSource(revision, useMemo(Math.random, [])));
  const [write, run] = useWrite(() => {});
  const plan = write.plan ?? withPermissions(query.data);
  const [acceptsPart, setAcceptsPart] = useState(false);
  const lastStep = (content) => html`
    ${content}
    <p class="tools"><${Button} onClick=${onClose}>Close<//></p>`;
  if (write.state === "applied") {
    return lastStep(html`
      <p role="status">
        Revision ${format.number(write.revision)} undid
        ${" "}revision ${format.number(revision)}.
      </p>`);
  }
  if (query.error) return lastStep(html`<${Failure} feeds=${[query]} />`);
  if (!plan) return lastStep(html`<${Waiting} />`);
  if (plan.obstacle) {
    return lastStep(html`<${Obstacle} revision=${revision} plan=${plan} />`);
  }
  const isPending = write.state === "pending";
  const isAllowed = canEdit && (seesAllKeys() || acceptsPart);
  const partialViewChoice = html`
    <${PartialViewChoice} isChosen=${acceptsPart} onChange=${setAcceptsPart} />`;
  return html`
    <${Review} changes=${plan.changes} />
    ${!seesAllKeys() && partialViewChoice}
    <p class="problem" role="alert">
      ${describeFailure(write)} ${!canEdit && EDITING_ENDED}
    </p>
    <div class="tools" aria-live="polite">
      <${Button}
        class="button danger"
        disabled=${isPending || !isAllowed}
        onClick=${() => run(undoChanges(plan))}
      >
        ${isPending ? "Undoing…" : "Undo"}
      <//>
      <${Button} disabled=${isPending} onClick=${onClose}>Cancel<//>
    </div>`;
}

/** A modal dialog that undoes a `revision` after a review, while the user `canEdit`. */
export function UndoDialog({ revision, canEdit, onClose }) {
  const dialog = useRef(null);
  useLayoutEffect(() => dialog.current.showModal(), []);
  const close = () => dialog.current.close();
  const title = `Undo revision ${format.number(revision)}`;
  return html`
    <dialog ref=${dialog} class="undo" aria-label=${title} onClose=${onClose}>
      <div class="edit" tabindex="-1" autofocus>
        <h2>${title}</h2>
        <${UndoSteps} revision=${revision} canEdit=${canEdit} onClose=${close} />
      </div>
    </dialog>`;
}

/** The button that leads to the UndoDialog. */
export const UndoButton = (attributes) => html`
  <${Button} class="button plain" ...${attributes}>Undo revision…<//>`;
