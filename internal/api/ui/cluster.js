// The page about the cluster: its health, load, members and events.

import { useAllowed } from "./api.js";
import { Change, PlanDialog } from "./change.js";
import { Charts } from "./charts.js";
import { html, KeyLink, Section, Table, Time, useState, useTitle } from "./components.js";
import { Endings } from "./endings.js";
import { adaptAdvice, bytes, count, duration, percent } from "./format.js";
import { Usage } from "./usage.js";

// isGone means that the member has stopped during its own removal, so that its last word on changes would mislead.
// isLate means that the next overview is overdue, so that good health is in doubt.
export function ClusterPage({ overview, isStale, isGone, isLate }) {
  const mayChange = useAllowed().data?.change_members && !isStale;
  const link = key => html`<${KeyLink} overview=${overview} of=${key} />`;
  const adapt = problem => ({ ...problem, next: adaptAdvice(problem.next, mayChange) });
  const health = isLate && overview.health.level === "good"
    ? { level: "warning", text: `Member ${overview.status.member} is slow to answer` } : adapt(overview.health);
  return html`
    ${!isStale && html`<${Health} ...${health}>
      <${OtherProblems} problems=${overview.status.problems?.slice(1).map(adapt) ?? []} />
      ${overview.status.cluster_id && html`<${LastBackup} backup=${overview.status.backup} />`}
    <//>`}
    ${!isGone && overview.change && html`<${Change} change=${overview.change} mayChange=${mayChange} />`}
    ${!isGone && html`<${Endings} key=${overview.status.cluster_id} overview=${overview} />`}
    ${overview.status.cluster_id && html`
      <${Charts} at=${overview.at} load=${overview.load} />
      <${Members} overview=${overview} mayChange=${mayChange} />
      <${Usage} overview=${overview} />
      <${Section} id="late" title="Slow keys">
        <${Table} columns=${["Key", "Why"]} empty="No caller is waiting for a key."
          rows=${overview.late.map(k => [link(k), `${count(k.calls, "call", "calls")}, ${duration(k.age_ns)}: ${k.why}`])} />
      <//>
      <${Events} events=${overview.events} />`}`;
}

/** splitProblem returns the headline of a problem's text, and its reason or "". */
export const splitProblem = (text = "") => [...text.split(/: (.*)/s), ""];

export function Health({ level, text, next, children }) {
  const [headline, reason] = splitProblem(text);
  useTitle(headline);
  return html`<section id="health" data-level=${level} aria-live="polite">
    <h1 class="status">${headline}</h1>
    ${reason && html`<p class="next">Why: ${reason}</p>`}
    ${next && html`<p class="next">Next: ${next}</p>`}
    ${children}
  </section>`;
}

/** @param {{problems: {level: string, text: string, next?: string}[]}} props */
const OtherProblems = ({ problems }) => problems.length > 0 && html`<details class="next">
  <summary>${count(problems.length, "other notice", "other notices")}</summary>
  <ul>${problems.map(p => html`<li data-level=${p.level}>
    <span class="status">${p.text}</span>${p.next && html`<small>Next: ${p.next}</small>`}
  </li>`)}</ul>
</details>`;

/** @param {{backup?: {to: string, last?: string, age_ns: number, bytes?: number}}} props */
function LastBackup({ backup }) {
  if (!backup) return html`<p id="backup" class="next">No backups are scheduled.</p>`;
  if (!backup.last) return html`<p id="backup" class="next" data-level="warning">
    <span class="status">There is no backup in ${backup.to}</span>
  </p>`;
  const size = backup.bytes ? `, ${bytes(backup.bytes)}` : ""; // an older leader does not tell
  return html`<p id="backup" class="next">
    Last backup: ${duration(Math.max(backup.age_ns, 1e9))} ago (<${Time} at=${backup.last} />)${size}, in ${backup.to}
  </p>`;
}

// colorOf returns the attributes that give an element the color of a member. That depends only on its
// ID. IDs with consecutive numbers are 55/144 of the range of hues apart, so that any few of them differ much.
// The range leaves out red and orange, which mean trouble.
function colorOf(id) {
  const hash = [...id].reduce((h, c) => (10 * h + c.codePointAt()) % 144, 0);
  const firstHue = 100, hues = 210;
  return { "data-hue": "", style: { "--hue": String(firstHue + hues * (55 * hash % 144) / 144) } };
}

const shareOf = ({ members, owners }, id) => owners.filter(i => members[i] === id).length / (owners.length || 1);

function Members({ overview, mayChange }) {
  const [chosen, choose] = useState(); // the member whose part of the ring stands out
  const [isPlanning, setPlanning] = useState(false);
  const troubledFirst = overview.members.toSorted((a, b) => !troubleOf(a).level - !troubleOf(b).level);
  return html`<section id="members">
    <${Ring} ownership=${overview.ownership} size=${overview.status.ring.length} chosen=${chosen} />
    <div>
      <div class="title">
        <h2>Members</h2>
        ${mayChange && html`<button id="edit" class="quiet" onClick=${() => setPlanning(true)}>Change</button>`}
      </div>
      <div class="scroll"><table>
        <thead><tr>
          <th>Member</th><th>State</th><th class="number">Owns</th><th class="number">Copies</th>
          <th class="number wide">Disk</th>
          <th class="number wide" title="Key cache, since the member's start">Cache hits</th>
          <th class="number wide" title="Compaction debt">To compact</th>
        </tr></thead>
        <tbody>${troubledFirst.map(m => html`
          <${MemberRow} key=${m.id} member=${m} share=${shareOf(overview.ownership, m.id)} choose=${choose} />`)}
        </tbody>
      </table></div>
    </div>
    ${isPlanning && html`<${PlanDialog} overview=${overview} onClose=${() => setPlanning(false)} />`}
  </section>`;
}

function troubleOf(m) {
  if (m.store_missing) return { text: "store is missing", level: "bad" };
  if (m.down) return { text: "down", level: "bad" };
  if (!m.reachable) return { text: "no answer", level: "bad" };
  if (m.store?.full) return { text: "disk is full", level: "busy" };
  if (m.refilling) return { text: "fetching its copies", level: "busy" };
  if (m.phase && m.phase !== "serving") return { text: m.phase, level: "busy" };
  if (m.cordoned) return { text: "cordoned", level: "busy" };
  return {};
}

function stateText(m) {
  const trouble = troubleOf(m).text, state = m.cause ? `${m.state} (${m.cause})` : m.state;
  if (state === "active") return trouble ?? (m.leader ? "leader" : "up");
  return trouble ? `${state}, ${trouble}` : state;
}

function MemberRow({ member: m, share, choose }) {
  const store = m.reachable && m.store || {};
  const orDash = (format, value) => value ? format(value) : "–";
  const about = [m.address, m.zone && "zone " + m.zone, m.reachable ? "up for " + duration(m.uptime_ns) : m.error];
  return html`<tr ...${colorOf(m.id)} title=${about.filter(Boolean).join(", ")}
    onPointerEnter=${() => choose(m.id)} onPointerLeave=${() => choose()}>
    <th scope="row"><button onFocus=${() => choose(m.id)} onBlur=${() => choose()}>${m.id}</button></th>
    <td data-level=${troubleOf(m).level}>${stateText(m)}</td>
    <td class="number">${orDash(percent, share)}</td>
    <td class="number">${m.reachable ? m.copies.toLocaleString("en") : "–"}</td>
    <td class="number wide">${orDash(bytes, store.disk_bytes)}</td>
    <td class="number wide">${orDash(percent, store.cache_hit_rate)}</td>
    <td class="number wide">${orDash(bytes, store.compaction_debt_bytes)}</td>
  </tr>`;
}

// Each part of the circle is a tick in the color of its owner. During a change, a second tick
// outside shows the next owner, if that is another one.
function Ring({ ownership, size, chosen }) {
  const { members, owners, then } = ownership;
  const tick = (part, innerRadius, outerRadius) => {
    const angle = 2 * Math.PI * (part + .5) / owners.length;
    const point = radius => `${(radius * Math.sin(angle)).toFixed(1)} ${(-radius * Math.cos(angle)).toFixed(1)}`;
    return `M${point(innerRadius)}L${point(outerRadius)}`;
  };
  const pathOf = member => owners.map((owner, part) => {
    if (owner === member) return tick(part, 118, 140);
    return then?.[part] === member ? tick(part, 147, 156) : "";
  }).join("");
  const isChosen = members.includes(chosen);
  const about = members.map(id => `${id} owns ${percent(shareOf(ownership, id))}`).join(", ");
  return html`<svg class="ring" viewBox="-160 -160 320 320" role="img" aria-label="The ring: ${about}">
    ${members.map((id, i) => html`<path ...${colorOf(id)} d=${pathOf(i)} class=${isChosen && id !== chosen && "faint"} />`)}
    <text y="10">${isChosen ? percent(shareOf(ownership, chosen)) : size}</text>
    <text y="34" class="label">${isChosen ? chosen : "on the ring"}</text>
  </svg>`;
}

function Events({ events }) {
  const firstEvents = 8;
  const [isExpanded, setExpanded] = useState(false);
  const shown = isExpanded ? events : events.slice(0, firstEvents);
  return html`<section id="events">
    <div class="title">
      <h2>Events</h2>
      ${events.length > firstEvents && html`<button class="quiet" aria-expanded=${isExpanded} onClick=${() => setExpanded(!isExpanded)}>
        ${isExpanded ? "Show fewer" : "Show all"}
      </button>`}
    </div>
    <${Table} columns=${["Time", "Event"]} rows=${shown.map(e => [html`<${Time} at=${e.at} />`, e.text])} />
  </section>`;
}
