// The pages about actors: their types, the keys of a type, and one actor.

import { defineAction, Verdict } from "./actions.js";
import { encodeKey, get, getExact, keyPath, showKey, unquote, useAllowed, useLoad } from "./api.js";
import {
  cursorOf, Filters, html, KeyLink, Loaded, Pager, pageURL, Problem, QueryPager, Reload, SearchField, SearchHint, Section, Table, Time,
  Title, useState, Value,
} from "./components.js";
import { bytes, count, few, percent } from "./format.js";
import { Log } from "./logs.js";

const pageSize = 50;

export function TypesPage({ overview, query }) {
  const methods = useLoad(get, "types");
  const indexes = useLoad(getIndexes, "indexes", () => 5000);
  const deadLetters = useLoad(getExact, "messages?" + new URLSearchParams({ dead: true, limit: 20, after: cursorOf(query) }));
  const types = overview.types.filter(type => !overview.workflows.includes(type) && !overview.topics.includes(type));
  const totalOf = type => overview.totals?.find(x => x.type === type);
  const indexRow = x => {
    const url = pageURL("actors", x.type) + "?" + new URLSearchParams({ index: x.index });
    const name = types.includes(x.type) ? html`<a href=${url}>${x.index}</a>` : x.index;
    return [x.type, html`${name}${x.unique && " (unique)"}`, indexState(x)];
  };
  return html`
    <${Title} text="Actors" />
    <section id="types"><${Loaded} of=${methods}>${all => html`
      <${Table} columns=${["Type", "Keys (estimate)", "Size", "Public methods"]} rows=${types.map(type => [
        html`<a href=${pageURL("actors", type)}>${type}</a>`,
        totalOf(type)?.keys.toLocaleString("en") ?? "–",
        totalOf(type) ? bytes(totalOf(type).bytes) : "–",
        all.filter(m => m.type === type).map(m => m.method).join(", ") || "–",
      ])} />`}
    <//></section>
    <${Section} id="indexes" title="Indexes"><${Loaded} of=${indexes}>${all => html`
      <${Table} columns=${["Type", "Index", "State"]} empty="No type has an index." rows=${all.map(indexRow)} />`}
    <//><//>
    <${DeadLetters} overview=${overview} page=${deadLetters} query=${query} />`;
}

// The API answers null if no type has an index, which Loaded would take for a pending request.
const getIndexes = async path => await get(path) ?? [];

function indexState(x) {
  if (x.missing_on) return `waiting for the upgrade of ${few(x.missing_on).join(", ")}`;
  const state = x.unindexed ? `building, ${percent(x.indexed / (x.indexed + x.unindexed))}` : "ready";
  return state + (x.problem ? "; " + x.problem : "");
}

function DeadLetters({ overview, page, query }) {
  const row = m => [
    html`<${KeyLink} overview=${overview} of=${m.from} /><small>ID ${m.id}</small>`,
    html`<${KeyLink} overview=${overview} of=${m.to} /><small>${m.method}</small>`,
    html`<${Time} at=${m.since} />`,
    html`${m.body_base64 && "In base64: "}<${Value} value=${m.body_base64 ?? m.body} /><small class="wrong">${m.why}</small>`,
  ];
  return html`<${Section} id="dead" title="Dead letters">
    <${QueryPager} page=${page} query=${query} />
    <${Loaded} of=${page}>${({ messages }) => html`
      <${Table} columns=${["From", "To", "Failed", "Message"]} rows=${messages.map(row)} empty="There are none." />`}
    <//>
  <//>`;
}

// KeysPage lists the keys that begin with a text, or those that have it as their value in an index.
export function KeysPage({ overview, type, query }) {
  const index = query.get("index") ?? "";
  const typed = query.get("search") ?? "";
  const text = unquote(typed);
  const after = cursorOf(query); // a result of encodeKey, or the cursor of an index
  const indexQuery = new URLSearchParams({ ...typed && { value: text }, after, limit: pageSize, entries: false });
  const page = useLoad(getKeys, index
    ? `indexes/${encodeURIComponent(type)}/${encodeURIComponent(index)}?${indexQuery}`
    : `actors?${new URLSearchParams({ type, prefix: text, limit: pageSize, entries: false })}&after=${after}`);
  const indexes = useLoad(getIndexes, "indexes").data?.filter(x => x.type === type).map(x => x.index) ?? (index ? [index] : []);
  return html`
    <${Title} text=${type} parents=${[["Actors", "#/actors"]]} />
    <section id="keys">
      <${Filters}>
        ${indexes.length > 0 && html`<select name="index" aria-label="Search by" value=${index}>
          <option value="">By key</option>
          ${indexes.map(name => html`<option value=${name}>By ${name}</option>`)}
        </select>`}
        <${SearchField} name="search" label=${index ? "Exact value" : "Key begins with"} text=${typed} />
      <//>
      <${QueryPager} page=${page} query=${query} />
      <${Loaded} of=${page}>${({ items }) => html`
        <${KeyTable} type=${type} declared=${overview.fields[type]} items=${items} hasOwners=${!index} />
        ${page.data?.items.length === 0 && html`<${SearchHint} text=${typed} />`}
        ${!index && text && items[0]?.key !== text && html`<p class="actions">
          <a href=${pageURL("actors", type, { key: text })}>Open the key ${showKey(encodeKey({ key: text }))}</a>
        </p>`}`}
      <//>
    </section>`;
}

// getKeys returns a page of a listing or of an index query, in the same form.
async function getKeys(path) {
  const { items, more, hits, next } = await getExact(path);
  return hits ? { items: hits, next } : { items, next: more && encodeKey(items.at(-1)) };
}

// KeyTable has a column for each declared field. kv and counter declare none, so their values name the columns.
function KeyTable({ type, declared, items, hasOwners }) {
  const fields = declared ?? Array.from(new Set(items.flatMap(item => Object.keys(item.value ?? {}))), name => ({ name }));
  const cell = ({ container }, value) => {
    if (!container) return html`<${Value} value=${value} maxLength=${60} />`;
    if (container === "log") return count(value.next - value.first, "entry", "entries");
    return container === "blob" ? count(value.pages, "block", "blocks") : count(value.pages, "entry", "entries");
  };
  const row = item => [
    html`<a href=${pageURL("actors", type, item)}>${showKey(encodeKey(item))}</a>
      ${(item.old || item.newer) && html`<small>has a different schema version</small>`}
      ${item.error && html`<small class="wrong">${item.error}</small>`}`,
    ...fields.map(f => item.value?.[f.name] !== undefined && cell(f, item.value[f.name])),
    ...hasOwners ? [item.member] : [],
  ];
  const columns = ["Key", ...fields.map(f => f.name), ...hasOwners ? ["Owner"] : []];
  return html`<${Table} columns=${columns} rows=${items.map(row)} empty="No key was found." />`;
}

export function ActorPage({ overview, type, encodedKey, query }) {
  const statePath = `states/${keyPath(type, encodedKey)}&limit=${pageSize}`;
  const messagesPath = `messages?type=${encodeURIComponent(type)}&key=${encodedKey}`;
  const state = useLoad(getState, statePath);
  const replicas = useLoad(get, "copies/" + keyPath(type, encodedKey), () => 5000);
  const waiting = useLoad(get, messagesPath);
  const deadLetters = useLoad(getExact, messagesPath + "&dead=true");
  const allowed = useAllowed(type, encodedKey);
  const fieldRow = (f, stamp) => [f.name, f.container
    ? html`<${Container} key=${stamp} first=${f} statePath=${statePath} />`
    : html`<${Value} value=${f.value} error=${f.error} />`];
  const waitingRow = m => [
    m.queued ? `first of ${m.queued} queued` : m.id,
    html`<${KeyLink} overview=${overview} of=${m.to} />`, m.method, html`<${Time} at=${m.since} />`, m.why,
  ];
  return html`
    <${Title} text=${showKey(encodedKey)} parents=${[["Actors", "#/actors"], [type, pageURL("actors", type)]]} />
    <section id="state">
      <div class="title"><h2>State</h2><${Reload} /></div>
      <${Loaded} of=${state}>${({ stamp, fields, warning }) => html`
        <${Problem} error=${warning && { message: warning }} />
        <${Table} columns=${["Field", "Value"]} rows=${fields.map(f => fieldRow(f, stamp))}
          empty=${stamp ? "The state has no visible field." : "The key has no state. It was never written, or was deleted."} />`}
      <//>
    </section>
    ${overview.fields[type]?.filter(f => f.container === "log").map(f => html`
      <${Log} key=${f.name} type=${type} encodedKey=${encodedKey} field=${f.name} />`)}
    <${Section} id="call" title="Call a method"><${Loaded} of=${allowed}>${({ methods }) => html`
      <${MethodChoice} methods=${methods} type=${type} encodedKey=${encodedKey} />`}
    <//><//>
    <${Section} id="replicas" title="Replicas"><${Loaded} of=${replicas}>${all => html`
      <${Table} columns=${["Member", "Stamp", "Pages", "Activation", "Waiting for"]} rows=${all.map(replicaRow)} />`}
    <//><//>
    <${Section} id="reminders" title="Reminders and pending messages"><${Loaded} of=${waiting}>${({ messages }) => html`
      <${Table} columns=${["Name", "To", "Method", "Due", "Reason"]} rows=${messages.map(waitingRow)} empty="There are none." />`}
    <//><//>
    <${DeadLetters} overview=${overview} page=${deadLetters} query=${query} />`;
}

// A key without a state is no error here: its methods can still be called.
const getState = path => getExact(path).catch(error => error.code === "not-found" ? { fields: [] } : Promise.reject(error));

function replicaRow(r) {
  const name = r.member + (r.member === r.owner ? " (owner)" : "");
  if (r.error) return [name, "?", "?", "?", html`<span class="wrong">no answer: ${r.error}</span>`];
  return [name, r.stamp || "–", r.pages, r.activation || "–", r.why || "–"];
}

// Container shows a map, a list or a blob, page by page. first is its field with the first page.
function Container({ first, statePath }) {
  const [cursors, setCursors] = useState([]); // of the pages after the first, up to the one that is shown
  const loadPage = async after =>
    after ? (await getExact(`${statePath}&${new URLSearchParams({ field: first.name, after })}`)).fields[0] : first;
  const page = useLoad(loadPage, cursors.at(-1) ?? "");
  const isBlob = first.container === "blob";
  const columns = { map: ["Key", "Value"], list: ["Index", "Value"], blob: ["Offset", "Bytes in base64"] }[first.container];
  const row = e => [showKey(encodeKey(e)), html`<${Value} value=${e.value} error=${e.error} />`];
  const { len = 0 } = page.data ?? first;
  // The section of a log is refreshed by itself, so a count here would contradict it.
  if (first.container === "log" && !first.error) return "log, shown below";
  return html`
    ${first.error ? html`<${Value} error=${first.error} />`
      : `${first.container} of ${isBlob ? count(len, "byte", "bytes") : count(len, "entry", "entries")}`}
    <${Pager} page=${page} cursors=${cursors} setCursors=${setCursors} />
    <${Loaded} of=${page}>${({ entries }) => entries && html`
      <${Table} columns=${columns} rows=${entries.map(row)} />`}
    <//>`;
}

/** Answer shows what a method has answered. */
export const Answer = ({ value }) => html`<div id="answer"><small>Answer</small><${Value} value=${value} maxLength=${600} /></div>`;

const call = defineAction("call", ({ answer }) => html`<${Verdict}>Done<//><${Answer} value=${answer} />`);

/** @param {{methods: import("./api.js").Method[], type: string, encodedKey: string}} props */
function MethodChoice({ methods, type, encodedKey }) {
  const [name, setName] = useState();
  // A write without a message is never the default, because one click would run it. Nor is a private method.
  const usual = methods.filter(x => !x.private);
  const m = methods.find(x => x.method === name) ?? usual.find(x => x.reads) ?? usual.find(x => x.takes !== "-");
  if (!methods.length) return html`<p class="none">The type has no method that you may call.</p>`;
  const traits = x => [!x.reads && "writes", x.private && "private"].filter(Boolean).join(", ");
  const send = body => call({
    title: `Call ${m.method} on ${type}/${showKey(encodedKey)}`, path: "actors/" + keyPath(type, encodedKey, m.method), body, reads: m.reads,
  });
  return html`
    <p class="filters"><select aria-label="Method" value=${m?.method ?? ""} onChange=${e => setName(e.target.value)}>
      ${!m && html`<option value="">Choose a method</option>`}
      ${methods.map(x => html`<option value=${x.method}>${x.method}${traits(x) && ` (${traits(x)})`}</option>`)}
    </select></p>
    ${m && html`<${MessageForm} key=${m.method} takes=${m.takes} action="Call ${m.method}" onSubmit=${send} />`}`;
}

/**
 * MessageForm asks for the message of a method. It begins empty, because a template with zero values
 * could overwrite a state with one click.
 * @param {{takes: string, action: string, onSubmit: (message?: string) => void}} props
 */
export function MessageForm({ takes, action, onSubmit }) {
  const submit = e => {
    e.preventDefault();
    onSubmit(e.target.message?.value);
  };
  return html`<form onSubmit=${submit}>
    ${takes !== "-" && html`<label>
      <small>Message in JSON: <code>${takes}</code></small>
      <textarea name="message" rows="3" required spellcheck=${false}></textarea>
    </label>`}
    <button>${action}</button>
  </form>`;
}
