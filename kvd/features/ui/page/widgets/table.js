// Tables and lists of facts.

import { html } from "../lib/preact.js";

/**
 * A table that scrolls sideways if necessary. Each of its `rows` is an array of cells.
 *
 * The columns after the first `textColumns` hold numbers, and are aligned to the right.
 */
export function Table({ label, headings, textColumns, rows }) {
  const classOf = (column) => (column < textColumns ? null : "num");
  const renderHeading = (heading, column) =>
    html`<th class=${classOf(column)}>${heading}</th>`;
  const renderCell = (cell, column) => {
    // On a phone, the style sheet can label each cell with this name.
    const name = typeof headings[column] === "string" ? headings[column] : null;
    return html`<td class=${classOf(column)} data-name=${name}>${cell}</td>`;
  };
  return html`
    <div class="wide-table scroll" tabindex="0" role="region" aria-label=${label}>
      <table class="table">
        <thead><tr>${headings.map(renderHeading)}</tr></thead>
        <tbody>${rows.map((row) => html`<tr>${row.map(renderCell)}</tr>`)}</tbody>
      </table>
    </div>`;
}

/** A list of [name, value] pairs, without those whose value is empty. */
export function Facts({ facts }) {
  const items = facts
    .filter(([, value]) => value)
    .map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`);
  return html`<dl class="facts">${items}</dl>`;
}
