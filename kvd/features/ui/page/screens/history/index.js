// The History screen: who changed which v3 keys, and when.

import { historySource } from "../../data/history.js";
import { isBehindStore } from "../../data/keys.js";
import { useQuery, useReportedPause } from "../../data/query.js";
import { format } from "../../lib/format.js";
import { link, positiveInteger } from "../../lib/paths.js";
import { html, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { HistoryExtent, HistoryPager } from "../../widgets/history.js";
import { Name } from "../../widgets/name.js";
import { Failure, ReadablePaths, Waiting } from "../../widgets/status.js";
import { UndoDialog } from "../../widgets/undo.js";
import { filterLink, HistoryFilters, readFilter } from "./filters.js";
import { RevisionList } from "./list.js";

const WIDENED =
  "The members' clocks disagree about the start time, " +
  "so older changes may be listed too.";

/**
 * A button that adds the changes since the page was read, once there are any. The list
 * waits for it, because in a busy store no row would stay long enough to be read.
 */
function NewChanges({ query, filter }) {
  const { data: page } = query;
  const isBehind = ({ newest, revisions }, ageMs) =>
    !revisions.length && isBehindStore("v3")({ index: newest }, ageMs);
  const later = { ...filter, oldest: page.newest + 1 };
  const { data } = useQuery(historySource(later, { size: 1, isBehind }));
  const hasNewChanges = data?.revisions.length > 0;
  useReportedPause(hasNewChanges);
  if (!hasNewChanges) return null;
  return html`
    <${Button} disabled=${query.isRefreshing} onClick=${query.refresh}>
      Show new changes
    <//>`;
}

function NoChanges({ page, filter: { below, isExact, user, since, until }, me }) {
  const name = html`<span class="mono"><${Name} text=${below} /></span>`;
  const v2Hint = html`
    <p class="on">
      Only v3 keys have a history. <a href=${link.events({ root: "v2" })}>Events</a>
      ${" "}shows the latest changes of v2 keys.
    </p>`;
  const backupHint = html`
    <p class="on">
      Any changes up to revision ${format.number(page.compacted)} were compacted.
      ${" "}<span class="mono">kvctl history</span> prints the commands that list them
      from a continuous backup.
    </p>`;
  const isFiltered = user || since || until;
  return html`
    <div class="apart dim">
      <p>
        No changes${below && html` ${isExact ? "of" : "under"} ${name}`}
        ${user && html` by <${Name} text=${user} />`}
        ${" "}in the revisions that were searched.
        ${page.end === "more" && " Older ones may have some."}
      </p>
      ${page.end === "compaction" && backupHint}
      ${!isFiltered && me.roots.includes("v2") && v2Hint}
    </div>`;
}

/** Whatever there is to say besides the rows. */
function PageStatus({ query, filter, me }) {
  const { data: page, error } = query;
  if (error?.code === "forbidden") {
    const linkTo = (below) => filterLink({ below });
    return html`
      <div class="apart" role="alert">
        <${ReadablePaths} root="v3" linkTo=${linkTo} />
        ${me.hidden_keys_notice && html`<p class="on">${me.hidden_keys_notice}</p>`}
      </div>`;
  }
  if (error) return html`<${Failure} feeds=${[query]} />`;
  if (filter.since > filter.until) {
    return html`<p class="notice" role="alert">“From” is later than “To”.</p>`;
  }
  if (page?.end === "rejected") {
    return html`
      <p class="notice" role="alert">
        ${page.reason}. Choose another time for “To”, or clear it.
      </p>`;
  }
  if (page?.isWidened) return html`<p class="notice" role="alert">${WIDENED}</p>`;
  if (page?.revisions.length) return null;
  if (!page || page.end === "reading") return html`<${Waiting} />`;
  return html`<${NoChanges} page=${page} filter=${filter} me=${me} />`;
}

function History({ route, me, canEdit }) {
  const filter = readFilter(route);
  const [reviewed, setReviewed] = useState(null);
  const query = useQuery(historySource(filter));
  const { data: page } = query;
  const canGrow = page?.newest && !query.isPartial && !filter.newest;
  const list = html`
    <${RevisionList}
      page=${page}
      filter=${filter}
      linked=${positiveInteger(route.params.open)}
      onUndo=${canEdit && setReviewed}
    />`;
  const undoDialog = html`
    <${UndoDialog}
      revision=${reviewed}
      canEdit=${canEdit}
      onClose=${() => setReviewed(null)}
    />`;
  return html`
    <main class="screen" id="history" aria-label="History">
      <h1 class="hidden-label">History</h1>
      <${HistoryFilters} filter=${filter} />
      <div class="pages scroll" key=${filterLink(filter, route.params.open)}>
        <${PageStatus} query=${query} filter=${filter} me=${me} />
        ${page?.revisions.length > 0 && list}
      </div>
      <div class="extent">
        <p>${page && html`<${HistoryExtent} page=${page} filter=${filter} />`}</p>
        ${canGrow && html`<${NewChanges} query=${query} filter=${filter} />`}
        <${HistoryPager}
          page=${page}
          filter=${filter}
          linkTo=${(newest) => filterLink({ ...filter, newest })}
        />
      </div>
      ${reviewed && undoDialog}
    </main>`;
}

/** The Screen for "#/history". */
export const historyScreen = {
  name: "history",
  title: "History",
  hotkey: "h",
  component: History,
  keys: [
    ["j k", "next and previous revision"],
    ["Enter", "expand or collapse"],
  ],
};
