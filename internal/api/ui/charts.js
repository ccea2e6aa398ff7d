// The charts of calls. They span the time for which the members have data, at most an hour.

import { html } from "./components.js";
import { duration, elapsed, number, short, sum } from "./format.js";

const maxTimedNs = 5e9; // the last of calls.Bounds; slower calls are counted, but not timed
const latencyTicks = [1e5, 1e6, 1e7, 1e8, 1e9, 1e10];

const latency = ns => (ns < maxTimedNs ? "" : "> ") + duration(ns);

function roundUp(x) {
  const size = 10 ** Math.floor(Math.log10(x));
  return [1, 2, 3, 4, 5, 6, 8, 10].find(n => n * size >= x) * size;
}

export function Charts({ at, load }) {
  const since = load.at(-1)?.began ?? at;
  const x = time => (Date.parse(time) - Date.parse(since)) / (Date.parse(at) - Date.parse(since));
  const intervals = load.map((v, i) => ({ ...v, left: x(v.began), right: x(load[i - 1]?.began ?? at) }));
  const start = load.length ? elapsed(since, at) + " ago" : "";
  return html`<section class="columns" aria-label="Calls">
    <${Rate} intervals=${intervals} start=${start} />
    <${Latency} intervals=${intervals} start=${start} />
  </section>`;
}

// steps returns an SVG path from right to left, with a level for each interval. Heights are 0 to 1.
const steps = (intervals, heightOf) =>
  intervals.map((v, i) => `${intervals[i - 1]?.left === v.right ? "L" : "M"}${v.right} ${1 - heightOf(v)}H${v.left}`).join("");

function Rate({ intervals, start }) {
  const top = roundUp(Math.max(1, ...intervals.map(v => v.per_second)));
  const line = steps(intervals, v => v.per_second / top);
  const failed = sum(intervals, v => v.failed);
  return html`<${Chart} id="rate" title="Calls" start=${start} ticks=${["", number(top)]}
    value="${number(intervals[0]?.per_second ?? 0)} /s" note="${failed ? short(failed) : "none"} failed">
    <path class="area" d=${line && line + "V1H1Z"} />
    <path class="main" d=${line} />
    <path class="failed" d=${steps(intervals.filter(v => v.failed), () => 0)} />
  <//>`;
}

function Latency({ intervals, start }) {
  const busy = intervals.filter(v => v.per_second), now = intervals[0]?.per_second && intervals[0];
  const decades = Math.max(2, latencyTicks.findIndex(ns => busy.every(v => v.p99_ns <= ns)));
  const height = ns => Math.max(Math.log10(ns / latencyTicks[0]) / decades, 0);
  return html`<${Chart} id="latency" title="Latency" start=${start} ticks=${["", ...latencyTicks.slice(1, decades + 1).map(duration)]}
    value=${now ? latency(now.p50_ns) : "–"} note=${now ? `median, p99 ${latency(now.p99_ns)}` : ""}>
    <path class="second" d=${steps(busy, v => height(v.p99_ns))} />
    <path class="main" d=${steps(busy, v => height(v.p50_ns))} />
  <//>`;
}

// Chart draws its children in the unit square. ticks has the labels of its grid lines, from the bottom.
function Chart({ id, title, value, note, start, ticks, children }) {
  const y = i => 1 - i / (ticks.length - 1);
  return html`<figure id=${id}>
    <figcaption><h2>${title}</h2><strong>${value}</strong><p>${note}</p></figcaption>
    <div class="chart" role="img" aria-label="${title}, at most ${ticks.at(-1)}">
      <svg viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden="true">
        ${ticks.map((_, i) => html`<path class="grid" d="M0 ${y(i)}H1" />`)}
        ${children}
      </svg>
      ${ticks.map((text, i) => html`<span style=${{ top: 100 * y(i) + "%" }}>${text}</span>`)}
    </div>
    <p class="times"><span>${start}</span><span>now</span></p>
  </figure>`;
}
