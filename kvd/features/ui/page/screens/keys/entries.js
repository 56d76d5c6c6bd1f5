// The table of a directory's children.

import {
  differsAtEnd,
  entrySource,
  keepCurrent,
  readListing,
  useChildDetails,
  useExpiringEntry,
} from "../../data/keys.js";
import { useQueries, useQuery } from "../../data/query.js";
import { format } from "../../lib/format.js";
import { nameText } from "../../lib/names.js";
import { CLIENT_URL, link, otherRoot, topOf, withSlash } from "../../lib/paths.js";
import { html } from "../../lib/preact.js";
import { Command, kvctl, quoteWord } from "../../widgets/controls.js";
import { ClippedName } from "../../widgets/name.js";
import {
  Failure,
  ManualRefresh,
  Pending,
  PendingRows,
  Ttl,
  Waiting,
} from "../../widgets/status.js";
import { useVirtualList } from "../../widgets/virtual-list.js";

const ROW_PX = 29;
const SAMPLED_NAMES = 200;
const HIDDEN_KEYS_HINT =
  "Hidden keys (names that start with _) are not listed. " +
  "Enter the full path to open one.";
const FILTER_HINT =
  "The filter checks only the direct children of this directory. " +
  "The field in the top bar searches all keys.";
const EDITING_HINTS = {
  editing: "Or click New key.",
  edit: "Or enable editing in the top bar, and click New key.",
  view: "To create and edit keys here, start the member with --ui edit.",
};

/** Describe a directory's `count`, which in v3 includes all nested keys. */
export const describeContents = ({ root, count }) =>
  root === "v3" ? format.count(count, "key") : format.count(count, "entry", "entries");

/** The start of a child's value, or its number of keys, from `useChildDetails`. */
export function Preview({ child, details: { data, error } }) {
  if (!data || error) return html`<${Pending} error=${error} />`;
  if (child.dir) return describeContents({ root: child.root, count: data.count });
  return data.size ? (data.preview ?? "binary") : null;
}

/** The time until a child expires, by itself or with a directory above it. */
export function ChildTtl({ child }) {
  const expiring = useExpiringEntry(child);
  return html`<${Ttl} lease=${expiring?.lease} countdown=${expiring?.countdown} />`;
}

function EntryRow({ child, prefix, position, cutsStart }) {
  const details = useChildDetails(child);
  return html`
    <div role="row" aria-rowindex=${position + 2}>
      <span role="cell">
        <a href=${link.keys(child.root, child.path)} class=${child.dir ? "dir" : ""}>
          <${ClippedName} text=${prefix + child.name || "/"} cutsStart=${cutsStart} />
        </a>
      </span>
      <span role="cell" class="peek">
        <${Preview} child=${child} details=${details} />
      </span>
      <span role="cell" class="num">${format.bytes(details.data?.size)}</span>
      <span role="cell" class="num"><${ChildTtl} child=${child} /></span>
    </div>`;
}

const LastRow = ({ query }) => html`
  <div role="row"><span role="cell"><${PendingRows} query=${query} /></span></div>`;

/** Return the length of the longest and of a typical name, for the style sheet. */
function nameLengths(items, prefix) {
  const lengths = items.map(({ child }) => prefix.length + (child?.name.length ?? 0));
  const sample = lengths.slice(0, SAMPLED_NAMES).sort((a, b) => a - b);
  return {
    "--longest-name": lengths.reduce((a, b) => Math.max(a, b)),
    "--typical-name": sample[Math.floor((sample.length - 1) / 2)],
  };
}

function EntryTable({ items, isComplete, prefix }) {
  const { listRef, first, end, padding } = useVirtualList(items.length, ROW_PX);
  const visible = items.slice(first, end);
  keepCurrent(useQueries(), visible);
  const renderItem = ({ child, query }, offset) => {
    if (!child) return html`<${LastRow} query=${query} />`;
    return html`
      <${EntryRow}
        key=${child.path}
        child=${child}
        prefix=${prefix}
        position=${first + offset}
        cutsStart=${prefix !== "" || differsAtEnd(items, first + offset)}
      />`;
  };
  const rowCount = isComplete ? items.length + 1 : -1;
  return html`
    <div
      class="entries"
      role="table"
      style=${nameLengths(items, prefix)}
      aria-label="Entries"
      aria-rowcount=${rowCount}
    >
      <div role="row" class="names" aria-rowindex="1">
        <span role="columnheader">Name</span>
        <span role="columnheader">Value</span>
        <span role="columnheader" class="num">Size</span>
        <span role="columnheader" class="num">TTL</span>
      </div>
      <div role="rowgroup" ref=${listRef} style=${padding}>
        ${visible.map(renderItem)}
      </div>
    </div>`;
}

function NoEntries({ root, match }) {
  const text = match
    ? `No names contain “${nameText(match)}”. ${FILTER_HINT}`
    : "This directory has no visible keys.";
  return html`<p class="dim empty">${text} ${root === "v2" && HIDDEN_KEYS_HINT}</p>`;
}

/**
 * The children of `directory`. They have their full paths unless it is at `openPath`.
 */
export function Entries({ directory, openPath }) {
  const listing = readListing(useQueries(), directory);
  const [firstPage] = listing.pages;
  if (firstPage.state === "loading") return html`<${Waiting} />`;
  if (!firstPage.data) return html`<${Failure} feeds=${[firstPage]} />`;
  const prefix = directory.path === openPath ? "" : withSlash(directory.path);
  const content = listing.items.length
    ? html`<${EntryTable} ...${listing} prefix=${prefix} />`
    : html`<${NoEntries} ...${directory} />`;
  return html`
    <${ManualRefresh} query=${firstPage} subject="This directory" />
    ${content}`;
}

function OtherStoreHint({ root, me }) {
  const { data } = useQuery(me.read[root].length > 0 && entrySource(root, topOf(root)));
  if (!data?.count) return null;
  return html`
    <p class="notice">
      <span>The ${root} API has ${describeContents(data)}.</span>
      <a href=${link.keys(root, topOf(root))}>Show the ${root} keys</a>
    </p>`;
}

/** How to create the first key, and a link to the other key space if that has keys. */
export function EmptyStore({ root, me, canEdit }) {
  const seesAllKeys = root === "v3" && me.is_root;
  const editingHint = EDITING_HINTS[canEdit ? "editing" : me.ui];
  const command =
    root === "v3"
      ? `${kvctl(root)} put /hello world`
      : `curl -X PUT ${quoteWord(`${CLIENT_URL}v2/keys/hello`)} -d value=world`;
  return html`
    <div class="empty">
      <${OtherStoreHint} root=${otherRoot(root)} me=${me} />
      <h2>${seesAllKeys ? "No keys yet" : "No visible keys"}</h2>
      ${root === "v2" && html`<p class="dim">${HIDDEN_KEYS_HINT}</p>`}
      <p>Create a key with this command:</p>
      <${Command} text=${command} />
      ${me.may_write && html`<p class="on">${editingHint}</p>`}
    </div>`;
}
