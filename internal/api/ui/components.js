// What all pages share. Preact turns each interpolated text into a text node, whatever it contains.

import { encodeKey, reload, showKey } from "./api.js";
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
export const Loaded = ({ of: { data, error }, children }) => html`
  <${Problem} error=${error && data ? { ...error, message: "This may be out of date. " + error.message } : error} />
  ${data ? children(data) : !error && html`<p class="none" aria-busy="true">Loading…</p>`}`;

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

// NextPage links to the same page with another value of the parameter after.
export function NextPage({ query, after, children }) {
  const next = new URLSearchParams(query);
  next.set("after", after);
  return after && html`<p class="actions"><a rel="next" href=${location.hash.split("?")[0] + "?" + next}>${children}</a></p>`;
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
