// The Leases screen: v3 leases, and locks with their holders and waiters.

import { leaseTimesSource, lockSource, useLeases } from "../data/leases.js";
import { useQueries, useQuery } from "../data/query.js";
import { session } from "../data/session.js";
import { format } from "../lib/format.js";
import { link, updateLink } from "../lib/paths.js";
import { html, useLayoutEffect, useState } from "../lib/preact.js";
import { Button } from "../widgets/controls.js";
import { Name } from "../widgets/name.js";
import { Failure, Pending, Ttl, Waiting, WatchNotice } from "../widgets/status.js";
import { Table } from "../widgets/table.js";

const ROWS_MAX = 100;
const KEYS_SHOWN = 3;
const LOCK_HEADINGS = ["Name", "Holders", "Next in line", "Waiters", "Fencing token"];
const LEASE_HEADINGS = ["ID", "Keys", "Expires in", "Granted TTL"];

const KeyLink = ({ path, text = path }) =>
  html`<a class="mono" href=${link.keys("v3", path)}><${Name} text=${text} /></a>`;

const More = ({ count }) =>
  count > 0 && html`<div class="dim">and ${format.number(count)} more</div>`;

const NoRows = () =>
  html`<p class="dim">${session.me.is_root ? "None." : "None that you may read."}</p>`;

function Contender({ path, id, group, limit, preview }) {
  const role = limit === Infinity ? "reader" : `limit ${format.number(limit)}`;
  const tag = group && html`<span class="tag">${role}</span> `;
  return html`
    <div>
      <${KeyLink} path=${path} text=${id} /> ${tag}<span class="dim">${preview}</span>
    </div>`;
}

const Contenders = ({ shown, count }) => html`
  ${shown.map((contender) => html`<${Contender} ...${contender} />`)}
  <${More} count=${count - shown.length} />`;

const Blocker = ({ path }) => html`
  <div>Blocked by <${KeyLink} path=${path} />, which is not a contender</div>`;

function lockRow({ name, query }) {
  const title = html`<${KeyLink} path="${name}/" text=${name} />`;
  if (!query.data || query.error) {
    return [title, html`<${Pending} error=${query.error} />`, null, null, null];
  }
  const { holders, blocker, holderCount, waiters, waiterCount } = query.data;
  return [
    title,
    html`
      <${Contenders} shown=${holders} count=${holderCount} />
      ${blocker && html`<${Blocker} ...${blocker} />`}`,
    html`<${Contenders} shown=${waiters} count=${waiterCount} />`,
    format.number(waiterCount),
    holders.map(({ revision }) => html`<div>${format.number(revision)}</div>`),
  ];
}

function LockTable({ locks }) {
  const { read } = useQueries();
  const rows = locks
    .slice(0, ROWS_MAX)
    .map((lock) => ({ name: lock.name, query: read(lockSource(lock)) }))
    // The user may be able to read a contender's key, but not the whole queue.
    .filter(({ query }) => query.error?.code !== "forbidden")
    .map(lockRow);
  if (!rows.length) return html`<${NoRows} />`;
  return html`
    <${Table} label="Locks" headings=${LOCK_HEADINGS} textColumns=${3} rows=${rows} />
    <${More} count=${locks.length - ROWS_MAX} />`;
}

function GrantedTtl({ lease }) {
  const { data, error } = useQuery(leaseTimesSource(lease));
  return data ? format.duration(data.granted) : html`<${Pending} error=${error} />`;
}

const LeaseKeys = ({ shown, count }) => html`
  ${shown.map((path) => html`<div><${KeyLink} path=${path} /></div>`)}
  <${More} count=${count - shown.length} />`;

const leaseRow = ({ lease, id, paths, keyCount }) => [
  html`<span class="mono">${id}</span>`,
  html`<${LeaseKeys} shown=${paths.slice(0, KEYS_SHOWN)} count=${keyCount} />`,
  html`<${Ttl} lease=${lease} />`,
  html`<${GrantedTtl} lease=${lease} />`,
];

function LeaseTable({ leases }) {
  if (!leases.length) return html`<${NoRows} />`;
  const rows = leases.slice(0, ROWS_MAX).map(leaseRow);
  return html`
    <${Table} label="Leases" headings=${LEASE_HEADINGS} textColumns=${2} rows=${rows} />
    <${More} count=${leases.length - ROWS_MAX} />`;
}

const Tables = ({ locks, leases }) => html`
  <h2>Locks, semaphores and elections</h2>
  <${LockTable} locks=${locks} />
  <h2>Leases</h2>
  <${LeaseTable} leases=${leases} />`;

function ScanProgress({ scan, isConfirmed, confirmScan }) {
  if (!scan) return html`<${Waiting} />`;
  const total = format.count(scan.total, "key");
  if (scan.state === "unconfirmed" && !isConfirmed) {
    return html`
      <p class="notice">
        <span>
          To find leases and locks, this screen reads the names of all ${total}.
          That slows the member down for a while.
        </span>
        <${Button} onClick=${confirmScan}>Scan all keys<//>
      </p>`;
  }
  if (!scan.scanned) return html`<${Waiting} />`;
  const scanned = format.number(scan.scanned);
  return html`<p class="dim" role="status">Scanned ${scanned} of ${total} so far.</p>`;
}

function Results({ match }) {
  const { found, watch, feeds, ...progress } = useLeases(match);
  const content = found
    ? html`<${WatchNotice} watch=${watch} /><${Tables} ...${found} />`
    : html`<${ScanProgress} ...${progress} />`;
  return html`<${Failure} feeds=${feeds} />${content}`;
}

const NoAccess = ({ user }) => html`
  <p role="alert">
    ${user ? `${user} cannot read any v3 keys.` : "Sign in to see leases."}
  </p>`;

function Leases({ route, me }) {
  const [match, setMatch] = useState(route.params.match ?? "");
  useLayoutEffect(() => setMatch(route.params.match ?? ""), [route]);
  const onInput = ({ target }) => {
    setMatch(target.value);
    updateLink(link.leases({ match: target.value }));
  };
  const label = "Filter by key or lease ID";
  const content = me.read.v3.length
    ? html`<${Results} match=${match} />`
    : html`<${NoAccess} user=${me.user} />`;
  return html`
    <main class="screen report" id="leases" aria-label="Leases">
      <div class="now scroll">
        <header class="headline">
          <h1>Leases and locks</h1>
          <input
            class="input"
            type="search"
            placeholder=${label}
            aria-label=${label}
            value=${match}
            onInput=${onInput}
          />
        </header>
        ${content}
      </div>
    </main>`;
}

/** The Screen for "#/leases". */
export const leasesScreen = {
  name: "leases",
  title: "Leases",
  hotkey: "l",
  component: Leases,
};
