// The log of a key.

import { encodeKey, getExact, keyPath, showKey, useLoad } from "./api.js";
import { html, Loaded, Pager, Section, Table, Time, useState, Value } from "./components.js";

const pageSize = 20;
// A stream would hold one of the browser's six connections for each tab, and keep showing redacted entries.
const refreshMs = 1000;

/**
 * Log shows the latest entries of a log as they arrive, or a page of older ones.
 * @param {{type: string, encodedKey: string, field: string}} props
 */
export function Log({ type, encodedKey, field }) {
  const [cursors, setCursors] = useState([]); // of the pages after the latest, up to the one that is shown
  const query = new URLSearchParams({ field, backward: true, before: cursors.at(-1) ?? "", limit: pageSize });
  const page = useLoad(getExact, `logs/${keyPath(type, encodedKey)}&${query}`, () => cursors.length ? 0 : refreshMs);
  const row = e => [
    e.offset, html`<${Time} at=${e.time} />`, e.key && showKey(encodeKey(e)),
    e.redacted ? html`<span class="none">redacted</span>` : html`<${Value} value=${e.value} error=${e.error} />`,
  ];
  return html`<${Section} id="log-${field}" title="Log ${field}">
    <${Pager} page=${page} cursors=${cursors} setCursors=${setCursors} labels=${["Latest", "Newer", "Older"]} />
    <${Loaded} of=${page}>${({ entries }) => html`
      <${Table} columns=${["Offset", "Time", "Key", "Value"]} rows=${entries.map(row)} keys=${entries.map(e => e.cursor)}
        empty="There are no entries." />`}
    <//>
  <//>`;
}
