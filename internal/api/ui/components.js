// What all pages share. Preact turns each interpolated text into a text node, whatever it contains.

import { encodeKey, reload, showKey, unquote } from "./api.js";
import { truncate } from "./format.js";
import { useLayoutEffect, useRef, useState } from "./lib/hooks.js";
import htm from "./lib/htm.js";
import { h } from "./lib/preact.js";

export const html = htm.bind(h);
export { useLayoutEffect, useRef, useState };

// pageURL returns the URL of a page about a type, or about one of its keys.
export const pageURL = (section, type, name) =>
  `#/${section}/${encodeURIComponent(type)}` + (name ? "/" + encodeKey(name) : "");

// KeyLink leads to the page of a run if the type is a workflow, and otherwise to that of an actor.
export function KeyLink({ overview, of, text = html`${of.type}/<bdi>${showKey(encodeKey(of))}</bdi>` }) {
  // JSON has replaced the bytes that are not UTF-8. A link would lead to another key.
  if (of.key.includes("\uFFFD") && !of.key_base64) return text;
  const section = overview.workflows.includes(of.type) ? "workflows" : "actors";
  return html`<a href=${pageURL(section, of.type, of)}>${text}</a>`;
}

// Title is the heading of a page. parents has the text and the URL of each page above it.
export function Title({ text, parents = [] }) {
  useTitle(text);
  return html`<div id="title">
    <p class="parents">${parents.map(([name, url]) => html`<a href=${url}>${name}</a>`)}</p>
    <h1>${text}</h1>
  </div>`;
}

const titles = new Set(); // the latest one names the tab

/** useTitle names the tab while its component is shown. Then the earlier name returns. */
export const useTitle = text => useLayoutEffect(() => {
  const title = { text };
  const update = () => { document.title = [...titles].at(-1)?.text ?? "Chainmail"; };
  titles.add(title);
  update();
  return () => { titles.delete(title); update(); };
}, [text]);

export const Reload = () => html`<button class="quiet" onClick=${reload}>Reload</button>`;

export const Section = ({ id, title, children }) => html`<section id=${id}><h2>${title}</h2>${children}</section>`;

export const Problem = ({ id, error }) => error &&
  html`<p id=${id} class="problem" role="alert">${error.message}${error.hint && html`<br />Next: ${error.hint}`}</p>`;

// Loaded shows a result of useLoad. Its child is a function of the data, which is stale beside an error.
// The previous data stays, dimmed, until the new data arrives. Otherwise the page would shrink and scroll.
export const Loaded = ({ of: { data, error, previous }, children }) => html`
  <${Problem} error=${error && data ? { ...error, message: `This may be out of date. ${error.message}` } : error} />
  ${!data && !error && html`<p class="none" aria-busy="true" hidden=${Boolean(previous)}>Loading…</p>`}
  ${(data ?? previous) && children(data ?? previous)}`;

// Table has a row for each list of cells. A cell of the last column takes the remaining width.
// If the columns do not fit, each row wraps, and each cell shows the name of its column.
// keys identifies the rows, if they can move.
export function Table({ columns, rows, keys = [], empty }) {
  if (!rows.length) return html`<p class="none">${empty}</p>`;
  const td = (cell, i) => html`<td data-column=${columns[i]}><div>${cell === "" ? null : cell}</div></td>`;
  return html`<${Fitted} wrapsIfNarrow=${columns.length > 2}><table>
    <thead><tr>${columns.map(name => html`<th scope="col">${name}</th>`)}</tr></thead>
    <tbody>${rows.map((cells, i) => html`<tr key=${keys[i]}>${cells.map(td)}</tr>`)}</tbody>
  </table><//>`;
}

const narrowWindow = matchMedia("(max-width: 56rem)");

/**
 * Fitted has the class wraps while its table would be cut off. CSS cannot tell that.
 * @param {{wrapsIfNarrow: boolean, children: object}} props
 */
function Fitted({ wrapsIfNarrow, children }) {
  const ref = useRef();
  useLayoutEffect(() => {
    const box = ref.current;
    const fit = () => {
      box.style.minHeight = box.offsetHeight + "px"; // a shorter page would scroll during the measurement
      box.classList.remove("wraps");
      box.classList.toggle("wraps", wrapsIfNarrow && narrowWindow.matches || box.scrollWidth > box.clientWidth);
      box.style.minHeight = "";
    };
    fit();
    addEventListener("resize", fit);
    return () => removeEventListener("resize", fit);
  });
  return html`<div class="table" ref=${ref}>${children}</div>`;
}

// Value shows a value as JSON, or why it cannot be decoded. A long one opens on a click.
export function Value({ value, error, maxLength }) {
  const [isOpen, setOpen] = useState(false);
  if (error) return html`<span class="wrong">${error}</span>`;
  const text = JSON.stringify(value) ?? "";
  if (text === truncate(text, maxLength)) return html`<code>${text}</code>`;
  return html`<details onToggle=${e => setOpen(e.target.open)}>
    <summary><code>${truncate(text, maxLength)}</code></summary>
    ${isOpen && html`<pre>${JSON.stringify(value, null, 2)}</pre>`}
  </details>`;
}

export function Time({ at }) {
  const date = new Date(at), isToday = date.toDateString() === new Date().toDateString();
  return at && html`<time datetime=${at} title=${at}>${isToday ? date.toLocaleTimeString() : date.toLocaleString()}</time>`;
}

// Filters is a form whose fields become the query of the page's URL.
export function Filters({ children }) {
  const navigate = e => {
    e.preventDefault();
    const fields = [...new FormData(e.currentTarget)].filter(([, value]) => value);
    const [path, query] = location.hash.split("?"), next = String(new URLSearchParams(fields));
    if (next === String(new URLSearchParams(query))) reload(); // the same URL would load nothing
    else location.hash = path + "?" + next;
  };
  return html`<form class="filters" onSubmit=${navigate} onChange=${e => e.target.matches("select") && navigate(e)}>
    ${children}<button class="quiet">Search</button>
  </form>`;
}

/**
 * SearchField is a field of Filters. It follows the URL without being replaced, which would lose the focus.
 * @param {{name: string, label: string, text: string}} props
 */
export function SearchField({ name, label, text }) {
  const ref = useRef();
  useLayoutEffect(() => { ref.current.value = text; }, [text]);
  return html`<label><small>${label}</small><input ref=${ref} name=${name} type="search" autocapitalize="off" /></label>`;
}

/**
 * SearchHint explains why a search may have found nothing.
 * @param {{text: string}} props
 */
export const SearchHint = ({ text }) => text && html`<p id="hint" class="none" role="status">
  You searched for <code>${showKey(encodeURIComponent(unquote(text)))}</code>.
  ${" "}Case, spaces and the encoding of accents must match exactly. For a line break, use quotes: <code>"a\\nb"</code>.
</p>`;

/**
 * Pager has the buttons of a paged table. Put it above the table, so that it does not move when the rows change.
 * @param {{page: {data?: {next?: string}}, cursors: string[], setCursors: (cursors: string[]) => void, labels?: string[]}} props
 * page is a result of useLoad; cursors has those of the pages after the first, up to the one that is shown
 */
export function Pager({ page, cursors, setCursors, labels = ["First", "Previous", "Next"] }) {
  const next = page.data?.next, isFirst = cursors.length === 0;
  const isNeeded = useRef(false); // it stays while the first page loads again
  if (page.data || !isFirst) isNeeded.current = Boolean(next) || !isFirst;
  // A button with the attribute disabled would lose the focus.
  const button = (name, label, isDisabled, to) => html`<button class="quiet repeats" name=${name} aria-disabled=${isDisabled}
    onClick=${() => isDisabled || setCursors(to)}>${label}</button>`;
  return isNeeded.current && html`<p class="actions pager">
    ${button("first", labels[0], isFirst, [])}
    ${button("previous", labels[1], isFirst, cursors.slice(0, -1))}
    ${button("next", labels[2], !next, [...cursors, next])}
  </p>`;
}

/**
 * QueryPager is a Pager that keeps its cursors in the URL, each as a parameter after.
 * @param {{page: object, query: URLSearchParams}} props
 */
export function QueryPager({ page, query }) {
  const setCursors = cursors => {
    const filters = [...query].filter(([name]) => name !== "after");
    location.hash = `${location.hash.split("?")[0]}?${new URLSearchParams([...filters, ...cursors.map(c => ["after", c])])}`;
  };
  return html`<${Pager} page=${page} cursors=${query.getAll("after")} setCursors=${setCursors} />`;
}

/** @type {(query: URLSearchParams) => string} returns the cursor of the page that a QueryPager has chosen */
export const cursorOf = query => query.getAll("after").at(-1) ?? "";

const fingerPixels = 24; // how far a second tap may land from the first
let lastClickY = 0;
addEventListener("click", e => { lastClickY = e.clientY; }, { capture: true });

/**
 * avoidPointer moves a dialog whose buttons have opened under the pointer, where a second tap would press one.
 * @param {HTMLDialogElement} dialog
 */
function avoidPointer(dialog) {
  const { top, height } = dialog.querySelector("form > .actions").getBoundingClientRect();
  const distance = lastClickY - (top + height / 2);
  if (Math.abs(distance) < height / 2 + fingerPixels) dialog.style[distance > 0 ? "marginTop" : "marginBottom"] = "1rem";
}

/**
 * Dialog is modal while it is rendered. Its button with the text action, if any, submits and closes it.
 * While isLocked, it cannot be closed.
 * The focus begins on no button, so that a second Enter cannot press one before the text was read.
 */
export function Dialog({ id, title, action, isDisabled, isDangerous, isLocked, onSubmit, onClose, children }) {
  const ref = useRef();
  useLayoutEffect(() => {
    ref.current.showModal();
    avoidPointer(ref.current);
    (ref.current.querySelector("[autofocus]") ?? ref.current).focus();
  }, []);
  const submit = e => {
    e.preventDefault();
    ref.current.close(); // first, so that onSubmit can open the next dialog
    onSubmit(e);
  };
  return html`<dialog id=${id} ref=${ref} tabindex="-1" aria-label=${title} onClose=${isLocked ? () => ref.current?.showModal() : onClose}>
    <form onSubmit=${submit}>
      <h2>${title}</h2>
      ${children}
      <p class="actions">
        ${action && html`<button class=${isDangerous && "danger"} disabled=${isDisabled}>${action}</button>`}
        <button type="button" name="close" class="quiet" disabled=${isLocked} onClick=${() => ref.current.close()}>Close</button>
      </p>
    </form>
  </dialog>`;
}
