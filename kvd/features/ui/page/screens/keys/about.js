// The sidebar with the metadata of the open key or directory.

import { leaseId } from "../../data/leases.js";
import { hasLostQuorum, session } from "../../data/session.js";
import { capitalize, format } from "../../lib/format.js";
import { CLIENT_URL, encodePath, INDEX_TERMS, withSlash } from "../../lib/paths.js";
import { html } from "../../lib/preact.js";
import { Button, Command, quoteWord, shellQuote } from "../../widgets/controls.js";
import { Ttl } from "../../widgets/status.js";
import { Facts } from "../../widgets/table.js";
import { describeContents } from "./entries.js";

function EntryFacts({ entry }) {
  const { root, kind, lease, countdown } = entry;
  const ttl =
    lease || countdown
      ? html`<${Ttl} lease=${lease} countdown=${countdown} />`
      : kind === "key" && "none";
  const facts = [
    [`Modified ${INDEX_TERMS[root]}`, format.number(entry.modified)],
    [`Created ${INDEX_TERMS[root]}`, format.number(entry.created)],
    ["Version", format.number(entry.version)],
    ["TTL", ttl],
    ["Lease", lease && html`<span class="mono">${leaseId(lease)}</span>`],
    ["Contents", describeContents(entry)],
    ["Size", format.bytes(entry.size)],
  ];
  return html`<${Facts} facts=${facts} />`;
}

function Consistency({ entry, member, onQuorumRead }) {
  if (hasLostQuorum()) {
    const since = format.clock(session.status.health.since ?? entry.readAt);
    return html`
      <p class="dim">
        Serializable (local) read from ${member}, as of ${since}.
        The cluster has no quorum, so this may be stale.
      </p>`;
  }
  const index = `${INDEX_TERMS[entry.root]} ${format.number(entry.index)}`;
  const origin = `from ${member}, at ${index} (${format.clock(entry.readAt)})`;
  if (entry.quorum) {
    return html`<p class="dim">Linearizable read ${origin}. Confirmed by a quorum.</p>`;
  }
  return html`
    <p class="dim">Serializable (local) read ${origin}. It may be stale.</p>
    <p class="tools"><${Button} onClick=${onQuorumRead}>Read with quorum<//></p>`;
}

function readCommands({ root, path, kind }) {
  const isKey = kind === "key";
  if (root === "v3") {
    return [`kvctl get ${isKey ? "" : "--prefix --keys-only "}${shellQuote(path)}`];
  }
  const url = `${CLIENT_URL}v2/keys${encodePath(path)}`;
  return [
    `kvctl --api 2 ${isKey ? "get" : "ls"} ${shellQuote(path)}`,
    `curl ${shellQuote(url)}`,
  ];
}

// A shell would cut an argument at its first NUL, so that it names other keys.
const hasCommands = ({ path }) => !path.includes("\0");

/** The command that exports an Entry, if that is a directory. */
export function ExportCommand({ entry }) {
  const { root, path, kind } = entry;
  if (kind !== "directory" || !hasCommands(entry)) return null;
  const command = `kvctl ${root === "v2" ? "--api 2 " : ""}export keys.jsonl`;
  // The v2 permission "/a/*" covers "/a/", but not "/a".
  const text = path ? `${command} --prefix ${quoteWord(withSlash(path))}` : command;
  return html`<${Command} text=${text} />`;
}

const Commands = ({ entry }) => html`
  <section>
    <h2>Command line</h2>
    ${readCommands(entry).map((text) => html`<${Command} text=${text} />`)}
    <${ExportCommand} entry=${entry} />
  </section>`;

/** The sidebar for an Entry that was read from `member`. It is empty without one. */
export function About({ entry, member, onQuorumRead }) {
  if (!entry || entry.kind === "missing") return html`<aside class="aside" />`;
  return html`
    <aside class="aside scroll">
      <section>
        <h2>${capitalize(entry.kind)} details</h2>
        <${EntryFacts} entry=${entry} />
      </section>
      <section>
        <h2>Read consistency</h2>
        <${Consistency} entry=${entry} member=${member} onQuorumRead=${onQuorumRead} />
      </section>
      ${hasCommands(entry) && html`<${Commands} entry=${entry} />`}
    </aside>`;
}
