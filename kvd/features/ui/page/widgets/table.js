import { html } from "../lib/preact.js";

// `words`: the number of non-numeric columns.
export function Table({ label, words, names, rows }) {
  const look = (at) => at >= words && "num";
  return html`<div class="wide-table scroll" tabindex="0" role="region" aria-label=${label}>
    <table class="table">
      <thead><tr>${names.map((name, at) => html`<th class=${look(at)}>${name}</th>`)}</tr></thead>
      <tbody>${rows.map((row) => html`<tr>${row.map((cell, at) => html`<td class=${look(at)} data-name=${typeof names[at] === "string" ? names[at] : null}>${cell}</td>`)}</tr>`)}</tbody>
    </table>
  </div>`;
}
