import { useLeases } from "../data/leases.js";
import { format } from "../lib/format.js";
import { link } from "../lib/paths.js";
import { html, useNow, useState } from "../lib/preact.js";
import { registerScreen } from "../lib/screens.js";
import { lifetime, Waiting } from "../widgets/status.js";
import { Table } from "../widgets/table.js";

const keyLink = (key, text = key) =>
  html`<a class="mono" href=${link.keys("v3", key)}>${text}</a>`;
const rest = (count) =>
  count > 0 && html`<div class="dim">and ${format.number(count)} more</div>`;
const roleOf = ({ prefix, limit }) =>
  prefix &&
  html`<span class="tag">${limit === Infinity ? "reader" : `limit ${format.number(limit)}`}</span> `;
const contender = (one) =>
  html`<div>${keyLink(one.key, one.lease)} ${roleOf(one)}<span class="dim">${one.value}</span></div>`;

const lockRow = ({ name, holders, holding, waiters, waiting }) => [
  keyLink(`${name}/`, name),
  [holders.map(contender), rest(holding - holders.length)],
  [waiters.map(contender), rest(waiting - waiters.length)],
  format.number(waiting),
  holders.map(({ revision }) => html`<div>${format.number(revision)}</div>`),
];

const leaseRow = ({ id, keys, count, ttl, granted, at }) => [
  html`<span class="mono">${id}</span>`,
  [keys.map((key) => html`<div>${keyLink(key)}</div>`), rest(count - keys.length)],
  lifetime({ ttl, at }, Date.now()),
  format.duration(granted),
];

function Lists({ leases, locks, count, more }) {
  useNow();
  const none = html`<p class="dim">None.</p>`;
  return html`<h2>Locks, semaphores and elections</h2>
    ${
      locks.length
        ? html`<${Table} label="Locks" textColumns=${3} headings=${["Name", "Holders", "Next in line", "Waiters", "Fencing token"]} rows=${locks.map(lockRow)} />`
        : none
    }
    <h2>Leases</h2>
    ${
      leases.length
        ? html`<${Table} label="Leases" textColumns=${2} headings=${["ID", "Keys", "Expires in", "Granted TTL"]} rows=${leases.map(leaseRow)} />`
        : none
    }
    ${rest(count - leases.length)}
    ${more && html`<p class="note">There are too many locks to list them all.</p>`}`;
}

function Leases({ me }) {
  const [match, setMatch] = useState("");
  const { found, problem, scanned } = useLeases(match, me);
  const label = "Filter by key or lease ID";
  return html`<main class="screen report" id="leases" aria-label="Leases">
    <div class="now scroll">
      <header class="headline">
        <h1>Leases and locks</h1>
        <input class="input" type="search" placeholder=${label} aria-label=${label} onInput=${(event) => setMatch(event.target.value)} />
      </header>
      ${found ? html`<${Lists} ...${found} />` : problem ? html`<p role="alert">${problem.message}</p>` : scanned ? html`<p class="dim" role="status">Scanned ${format.count(scanned, "key")} so far.</p>` : html`<${Waiting} />`}
    </div>
  </main>`;
}

registerScreen({ name: "leases", title: "Leases", hotkey: "l", component: Leases });
