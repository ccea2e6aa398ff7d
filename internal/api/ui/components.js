// What all pages share. Preact turns each interpolated text into a text node, whatever it contains.

import { encodeKey, showKey } from "./api.js";
import { truncate } from "./format.js";

export const html = htm.bind(preact.h);
export const { useLayoutEffect, useRef, useState } = preactHooks;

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

export const useTitle = text => useLayoutEffect(() => { document.title = text; }, [text]);

export const Section = ({ id, title, children }) => html`<section id=${id}><h2>${title}</h2>${children}</section>`;

export const Problem = ({ id, error }) => error &&
  html`<p id=${id} class="problem" role="alert">${error.message}${error.hint && html`<br />Next: ${error.hint}`}</p>`;

// Loaded shows a result of useLoad. Its child is a function of the data.
export const Loaded = ({ of: { data, error }, children }) => html`
  <${Problem} error=${error} />
  ${data ? children(data) : !error && html`<p class="none" aria-busy="true">Loading…</p>`}`;

// Table has a row for each list of cells. A cell of the last column takes the remaining width.
// In a narrow window, a row of more than two cells wraps, and each cell shows the name of its column.
export function Table({ columns, rows, empty }) {
  if (!rows.length) return html`<p class="none">${empty}</p>`;
  const td = (cell, i) => html`<td data-column=${columns[i]}><div>${cell === "" ? null : cell}</div></td>`;
  return html`<div class=${columns.length > 2 ? "table wraps" : "table"}><table>
    <thead><tr>${columns.map(name => html`<th scope="col">${name}</th>`)}</tr></thead>
    <tbody>${rows.map(cells => html`<tr>${cells.map(td)}</tr>`)}</tbody>
  </table></div>`;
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
    location.hash = location.hash.split("?")[0] + "?" + new URLSearchParams(fields);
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

// Dialog is modal while it is rendered. It asks whether to carry out an action.
export function Dialog({ id, title, action, isDisabled, isDangerous, onSubmit, onClose, children }) {
  const ref = useRef();
  useLayoutEffect(() => ref.current.showModal(), []);
  return html`<dialog id=${id} ref=${ref} aria-label=${title} onClose=${onClose}>
    <form method="dialog" onSubmit=${onSubmit}>
      <h2>${title}</h2>
      ${children}
      <p class="actions">
        <button class=${isDangerous && "danger"} disabled=${isDisabled}>${action}</button>
        <button type="button" class="quiet" onClick=${() => ref.current.close()}>Close</button>
      </p>
    </form>
  </dialog>`;
}

// useAction returns { run, answer, error, isRunning } for requests that a button sends. run takes the
// promise of one. Its outcome stays until the next.
export function useAction(onDone) {
  const [outcome, setOutcome] = useState({});
  const run = async promise => {
    setOutcome({ isRunning: true });
    setOutcome(await promise.then(answer => ({ answer }), error => ({ error })));
    onDone();
  };
  return { ...outcome, run };
}
