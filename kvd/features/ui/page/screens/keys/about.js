// The sidebar with the metadata of the open key or directory.

import { commandPrefixes } from "../../data/command-prefixes.js";
import { leaseId } from "../../data/leases.js";
import { hasLostQuorum, session } from "../../data/session.js";
import { capitalize, format } from "../../lib/format.js";
import { CLIENT_URL, encodePath, INDEX_TERMS, withSlash } from "../../lib/paths.js";
import { html } from "../../lib/preact.js";
import {
  Button,
  Command,
  isQuotable,
  kvctl,
  quoteWord,
  shellQuote,
} from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { Sidebar } from "../../widgets/sidebar.js";
import { Ttl } from "../../widgets/status.js";
import { Facts } from "../../widgets/table.js";
import { describeContents } from "./entries.js";

/** When an Entry expires, given the result of `useExpiringEntry`. */
export function Expiry({ entry, expiring }) {
  if (expiring === undefined) return "Has no TTL of its own.";
  if (!expiring) return entry.kind === "key" && "Does not expire.";
  const { path, lease, countdown } = expiring;
  const own = lease ? "its lease" : "its TTL";
  const cause = expiring === entry ? own : html`<${Name} text=${path} />`;
  const left = html`<${Ttl} lease=${lease} countdown=${countdown} />`;
  return html`Expires with ${cause} in ${left} unless renewed.`;
}

function EntryFacts({ entry, expiring }) {
  const { root, kind, lease } = entry;
  const ttl = expiring
    ? html`<${Ttl} lease=${lease} countdown=${expiring.countdown} />`
    : expiring === null && kind === "key" && "none";
  const facts = [
    [`Modified ${INDEX_TERMS[root]}`, format.number(entry.modified)],
    [`Created ${INDEX_TERMS[root]}`, format.number(entry.created)],
    ["Version", format.number(entry.version)],
    [expiring && expiring !== entry ? "Inherited TTL" : "TTL", ttl],
    ["Lease", lease && html`<span class="mono">${leaseId(lease)}</span>`],
    // Not for a v2 directory that can be deleted, whose form also counts nested keys.
    ["Contents", entry.modified === undefined && describeContents(entry)],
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
        This member has no quorum, so this may be stale.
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

function commandsFor({ root, path, kind }) {
  const name = shellQuote(path);
  const curl = `curl ${quoteWord(`${CLIENT_URL}v2/keys${encodePath(path)}`)}`;
  const others = root === "v2" ? [curl] : [];
  if (kind === "key") return [`${kvctl(root)} get ${name}`, ...others];
  const list = root === "v2" ? "ls" : "get --prefix --keys-only";
  // The v2 permission "/a/*" covers "/a/", but not "/a".
  const prefix =
    path && ` --prefix ${quoteWord(root === "v2" ? withSlash(path) : path)}`;
  const hidden = root === "v2" && !session.me.is_root ? " --no-hidden" : "";
  const exportAll = `${kvctl(root)} export keys.jsonl${hidden}${prefix}`;
  return [`${kvctl(root)} ${list} ${name}`, ...others, exportAll];
}

function Commands({ entry }) {
  const isV3Directory = entry.root === "v3" && entry.kind !== "key";
  const paths = isV3Directory ? commandPrefixes(entry.path) : [entry.path];
  const commands = paths
    .filter(isQuotable)
    .flatMap((path) => commandsFor({ ...entry, path }));
  if (!commands.length) return null;
  return html`
    <section>
      <h2>Command line</h2>
      ${commands.map((text) => html`<${Command} text=${text} />`)}
    </section>`;
}

/** The sidebar for an Entry that was read from `member`. It is empty without one. */
export function About({ entry, expiring, member, onQuorumRead }) {
  const wasRead = entry && entry.kind !== "missing" && entry.isReadable !== false;
  if (!wasRead) return html`<aside class="aside" />`;
  return html`
    <${Sidebar} label="Details and commands">
      <section>
        <h2>${capitalize(entry.kind)} details</h2>
        <${EntryFacts} entry=${entry} expiring=${expiring} />
      </section>
      <section>
        <h2>Read consistency</h2>
        <${Consistency} entry=${entry} member=${member} onQuorumRead=${onQuorumRead} />
      </section>
      <${Commands} entry=${entry} />
    <//>`;
}
