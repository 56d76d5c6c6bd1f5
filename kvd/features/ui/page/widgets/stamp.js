// When a v3 revision was made, and by whom.

import { format } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Name } from "./name.js";

/** What each cause of a Stamp is called, except for an ordinary write. */
export const CAUSES = { REVOCATION: "lease revocation", EXPIRY: "lease expiry" };

/** A Stamp in words: "20:21:07 by anna (lease revocation)". */
export function StampText({ stamp: { time, user, cause } }) {
  const exact = new Date(time).toISOString();
  return html`
    <time datetime=${exact} title=${exact}>${format.moment(time)}</time>
    ${user && html` by <b><${Name} text=${user} /></b>`}
    ${CAUSES[cause] && ` (${CAUSES[cause]})`}`;
}
