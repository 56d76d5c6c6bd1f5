// The filter of the History screen, in the URL and as form controls.

import { link, navigate, positiveInteger } from "../../lib/paths.js";
import { html } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { NameInput } from "../../widgets/name-input.js";
import { PathFilter, useTypedValue } from "../../widgets/path-filter.js";

const SECOND_MS = 1000;
const MINUTE_MS = 60_000;
const TIME_MS_MAX = Date.UTC(9999, 0);

function readTime(text) {
  const time = positiveInteger(text);
  return time <= TIME_MS_MAX ? time : undefined;
}

/** Parse a route such as "#/history?below=/app/&user=anna" into a HistoryFilter. */
export const readFilter = ({ params: { below = "", exact, user, from, to, rev } }) => ({
  below,
  isExact: Boolean(exact && below),
  user: user || undefined,
  since: readTime(from),
  until: readTime(to),
  newest: positiveInteger(rev),
});

/** Return the link to a HistoryFilter's page, with one revision `open` on it. */
export const filterLink = ({ below, isExact, user, since, until, newest }, open) =>
  link.history({
    below,
    exact: isExact,
    user,
    from: since,
    to: until,
    rev: newest,
    open,
  });

/** Return a time as a datetime-local input has it, in the browser's time zone. */
function localText(ms) {
  if (ms === undefined) return "";
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * MINUTE_MS);
  return shifted.toISOString().replace(/(:00)?\.\d+Z$/, "");
}

/**
 * A field for a time, which stands for `offsetMs` after the start of its second. It
 * ignores what is only partly typed, such as the year 20.
 */
function TimeFilter({ label, time, offsetMs, onChange }) {
  const [text, onType] = useTypedValue(localText(time), String, (typed) => {
    const chosen = readTime(String(new Date(typed).getTime() + offsetMs));
    if (chosen !== time) onChange(chosen);
  });
  return html`
    <label class="field time">
      ${label}
      <input
        type="datetime-local"
        class=${text ? null : "unset"}
        step="1"
        min="1971-01-01T00:00"
        max="9998-12-31T23:59"
        value=${text}
        onInput=${({ target }) => target.validity.valid && onType(target.value)}
      />
    </label>`;
}

function UserFilter({ user = "", onChange }) {
  const [text, onType] = useTypedValue(user, String, onChange);
  return html`
    <label class="field author">
      User <${NameInput} name=${text} placeholder="Anyone" onChange=${onType} />
    </label>`;
}

/** The controls that change the `filter`. A change leads to the newest page. */
export function HistoryFilters({ filter }) {
  const { below, isExact, user, since, until } = filter;
  const apply = (fields) =>
    navigate(filterLink({ ...filter, newest: null, ...fields }), { replace: true });
  const clearButton = html`
    <${Button}
      class="button plain"
      onClick=${() => apply({ user: null, since: null, until: null })}
    >
      Clear
    <//>`;
  return html`
    <div class="sieve">
      <${PathFilter} root="v3" below=${below} isExact=${isExact} onChange=${apply} />
      <${UserFilter} user=${user} onChange=${(name) => apply({ user: name })} />
      <${TimeFilter}
        label="From"
        time=${since}
        offsetMs=${0}
        onChange=${(time) => apply({ since: time })}
      />
      <${TimeFilter}
        label="To"
        time=${until}
        offsetMs=${SECOND_MS - 1}
        onChange=${(time) => apply({ until: time })}
      />
      ${(user || since || until) && clearButton}
    </div>`;
}
