// Which member is hot or full, and why.

import { get, useLoad } from "./api.js";
import { html, KeyLink, Section, Table } from "./components.js";
import { bytes, number, percent, sum } from "./format.js";

/** @typedef {{actual: number, fair: number}} Share */

// A member stands out from this multiple of its fair share on. The ring alone causes up to 1.2.
const highRatio = 1.25;

/** @param {{share: Share}} props */
function ShareText({ share: { actual, fair } }) {
  if (!actual) return "–";
  const isHigh = actual > highRatio * fair;
  return html`<span class=${isHigh && "status"} data-level=${isHigh && "warning"}>
    ${percent(actual)}${fair > 0 && ` (${(actual / fair).toFixed(1)} × fair)`}
  </span>`;
}

/**
 * mainTypes names the types that have a large part of some measure, the largest first.
 * @param {{type: string}[]} types
 * @param {(type: object) => number} measure
 */
function mainTypes(types, measure) {
  const total = sum(types, measure);
  return types.filter(t => measure(t) > total / 10).toSorted((a, b) => measure(b) - measure(a))
    .map(t => `${t.type} ${percent(measure(t) / total)}`).join(", ");
}

/** @param {{overview: object}} props */
export function Usage({ overview }) {
  useLoad(get, "usage"); // starts the search for the largest keys, which later overviews then contain
  const members = overview.usage.members.filter(m => !m.error);
  const link = key => html`<${KeyLink} overview=${overview} of=${key} />`;
  const hottestFirst = members.toSorted((a, b) => b.load - a.load);
  const fullestFirst = members.toSorted((a, b) => b.bytes - a.bytes);
  // Each replica lists a large key.
  const large = new Map(members.flatMap(m => m.large).map(k => [k.type + "/" + k.key, k])).values().toArray();
  return html`
    <${Section} id="work" title="Work">
      <${Table} columns=${["Member", "Messages", "Handlers", "Load", "Busiest types"]} empty="No member has answered."
        rows=${hottestFirst.map(m => [m.id, number(m.per_second, 2) + " /s", m.handler_time.toFixed(2),
          html`<${ShareText} share=${m.load_share} />`, mainTypes(m.types, t => t.load)])} />
    <//>
    <${Section} id="data" title="Data">
      <${Table} columns=${["Member", "Stored", "Free", "Share", "Largest types"]} empty="No member has answered."
        rows=${fullestFirst.map(m => [m.id, bytes(m.bytes), m.free_bytes ? bytes(m.free_bytes) : "–",
          html`<${ShareText} share=${m.bytes_share} />`, mainTypes(m.types, t => t.bytes)])} />
    <//>
    <div class="columns">
      <${Section} id="hot" title="Busy keys">
        <${Table} columns=${["Key", "Owner", "Messages"]} empty="No key gets many calls."
          rows=${overview.hot.slice(0, 7).map(k => [link(k), k.member, number(k.per_second, 2) + " /s"])} />
      <//>
      <${Section} id="large" title="Large keys">
        <${Table} columns=${["Key", "Size"]} empty="No key is large."
          rows=${large.toSorted((a, b) => b.bytes - a.bytes).slice(0, 7).map(k => [link(k), bytes(k.bytes)])} />
      <//>
    </div>`;
}
