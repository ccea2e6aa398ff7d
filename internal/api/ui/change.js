// The running change of members, and the plan for a new one.

import { defineAction, Verdict } from "./actions.js";
import { post, useLoad, useWatch } from "./api.js";
import { Dialog, html, useState } from "./components.js";
import { Leavers } from "./endings.js";
import { adaptAdvice, bytes, count, duration, few, percent, short } from "./format.js";

// A member that is up may only be busy. So the advice to remove it is shown only after this time.
const adviceDelayNs = 60e9;

const stepText = step => step.replace(/(^| )-/g, "$1−");

const steerChange = defineAction("steer", ({ answer: change }) =>
  html`<${Verdict}>Change ${change.id} is ${change.paused && change.outcome === "running" ? "paused" : change.outcome}<//>`);

/** @type {(id: string, verb: "Pause" | "Resume" | "Abort") => void} */
const steer = (id, verb) =>
  steerChange({ title: `${verb} change ${id}`, path: `changes/${encodeURIComponent(id)}:${verb.toLowerCase()}`, isSetting: true });

const submit = defineAction("submit", ({ answer: change, overview }) => html`
  <${Verdict}>Change ${change.id} has started<//>
  ${overview && change.remove?.includes(overview.status.member) && html`<${Departure} overview=${overview} removed=${change.remove} />`}`);

const departingStates = ["leaving", "draining", "left"];

/**
 * useDeparture tells whether the member that serves the page is being removed, and whether it has left. It
 * stops a moment after that, which is too soon for the next overview.
 * @returns {{isDeparting?: boolean, hasLeft?: boolean}}
 */
export function useDeparture(overview) {
  const isAnyDeparting = ({ members }) => members?.some(m => departingStates.includes(m.state));
  const placement = useWatch(overview && "placement", isAnyDeparting);
  if (!overview) return {};
  const { status, change } = overview;
  const { members, departed } = placement?.version >= status.version ? placement : overview;
  const state = departed?.some(d => d.member === status.member) ? "left" : members?.find(m => m.id === status.member)?.state;
  return { isDeparting: departingStates.includes(state) || Boolean(change?.remove?.includes(status.member)), hasLeft: state === "left" };
}

/** Departure warns that the page will stop working. */
export const Departure = ({ overview, removed }) => html`<p class="notice">
  <span>Member ${overview.status.member} serves this page, and stops after it leaves. <${Elsewhere} overview=${overview} removed=${removed} /></span>
</p>`;

/**
 * Elsewhere links to the same page at members that stay.
 * @param {{overview: object, removed?: string[]}} props
 */
export function Elsewhere({ overview: { status, members, change }, removed = change?.remove ?? [] }) {
  const others = members.filter(m => m.http && m.reachable && m.id !== status.member && !removed.includes(m.id));
  const link = (m, i) => html`${i > 0 && ", "}<a href="${location.protocol}//${m.http}/ui/${location.hash}">member ${m.id}</a>`;
  return others.length > 0 && html`The same page is at ${others.slice(0, 3).map(link)}.`;
}

export function Change({ change, mayChange }) {
  const [abortID, setAbortID] = useState(); // another change may begin while the question is open
  const toggle = change.paused ? "Resume" : "Pause";
  return html`<section id="change" aria-label="Running change">
    <${Chain} ...${change} />
    <${Leavers} ...${change.leavers} />
    <ul class="reasons">${reasonsOf(change).map(text => html`<li>${adaptAdvice(text, mayChange)}</li>`)}</ul>
    ${mayChange && html`<p class="actions">
      <button id="pause" onClick=${() => steer(change.id, toggle)}>${toggle}</button>
      <button id="abort" class="quiet" onClick=${() => setAbortID(change.id)}>Abort</button>
    </p>`}
    ${abortID && html`<${Dialog} id="sure" title="Abort change ${abortID}?" action="Yes, abort it" isDangerous
      onSubmit=${() => steer(abortID, "Abort")} onClose=${() => setAbortID()}>
      <p>Finished steps are kept. The ring stays as it is now.</p>
    <//>`}
  </section>`;
}

function Chain({ add, remove, chain, step, stage, steps_done }) {
  const all = [...(add ?? []).map(id => "+" + id), ...(remove ?? []).map(id => "-" + id)];
  const remaining = (chain ?? []).flatMap(s => s.split(" "));
  const done = steps_done ? all.filter(s => !remaining.includes(s)) : [];
  const isListable = done.length <= 3 && done.length === (steps_done ?? 0); // a swap is one step for two members
  const active = (step ?? "").split(" "); // members that are down may leave together
  const note = { copy: ", copying", switch: ", switching" }[stage];
  return html`<ol class="chain">
    ${(isListable ? done : [`${steps_done} done`]).map(s => html`<li class="done">${stepText(s)}</li>`)}
    ${few(chain ?? [], 5).map((s, i) => i === 0 || active.includes(s)
      ? html`<li class="now" aria-current="step">${stepText(s)}${note}</li>`
      : html`<li>${stepText(s)}</li>`)}
  </ol>`;
}

/** @param {Object<string, string>} [inherits] the leaver of each new member that inherits its tokens */
const swapsOf = (inherits = {}) => few(Object.entries(inherits).map(([heir, leaver]) =>
  `${heir} inherits the tokens of ${leaver}, and takes over its copies in one step`));

function reasonsOf({ time_left_ns, inherits, waiting, filling, errors }) {
  const waits = (waiting ?? []).map(w => {
    const needsAdvice = w.down || !w.member || w.for_ns >= adviceDelayNs;
    return (w.member && `Waiting for ${w.member}: `) + w.why + (needsAdvice ? `, for ${duration(w.for_ns)}; ${w.help}` : "");
  });
  const fills = (filling ?? []).flatMap(m => m.filling.map(f => ({ ...f, id: m.id })))
    .filter(f => f.copied < 1)
    .sort((a, b) => a.copied - b.copied)
    .map(f => `${f.id} has copied ${percent(f.copied)} of its ranges, ${short(f.keys)} keys` +
      (f.keys_left > 0 ? `, about ${short(f.keys_left)} left` : ""));
  const failures = (errors ?? []).map(e =>
    e.age_ns ? `Last error of ${e.member}, ${duration(e.age_ns)} ago: ${e.what}` : `Error of ${e.member}: ${e.what}`);
  const timeLeft = time_left_ns ? [`About ${duration(time_left_ns)} left`] : [];
  return [...timeLeft, ...swapsOf(inherits), ...few(waits), ...few(fills), ...few(failures)];
}

async function loadPlan(body) {
  const { add, remove } = JSON.parse(body);
  return add.length + remove.length ? post("changes:plan", body) : undefined;
}

export function PlanDialog({ overview, onClose }) {
  const { members } = overview;
  const target = members.filter(m => m.state === "active" || m.state === "joining").map(m => m.id);
  // Only the viewer's own choices are stored, by ID. So they keep their meaning if the members change meanwhile.
  const [choices, setChoices] = useState(new Map());
  const chosen = members.map(m => m.id).filter(id => choices.get(id) ?? target.includes(id));
  const toggle = id => {
    const isWanted = !chosen.includes(id);
    setChoices(new Map(choices).set(id, isWanted === target.includes(id) ? undefined : isWanted));
  };
  const request = {
    add: chosen.filter(id => !target.includes(id)),
    remove: target.filter(id => !chosen.includes(id)),
    retarget: Boolean(overview.change),
  };
  const { data: plan, error } = useLoad(loadPlan, JSON.stringify(request));
  const accept = plan?.checks.filter(c => c.warning).map(c => c.name) ?? [];
  const body = () => JSON.stringify({ ...request, accept, expect_version: plan.version, by: "console" });
  const apply = () => submit({ title: "Change the ring", path: "changes", body: body() });
  return html`<${Dialog} id="plan" title="Change the ring" onSubmit=${apply} onClose=${onClose}
    action=${accept.length > 0 ? "Accept the warnings and apply" : "Apply"} isDangerous=${accept.length > 0}
    isDisabled=${!plan?.checks.every(c => c.ok || c.warning)}>
    <fieldset>
      <legend>Members that should hold keys</legend>
      ${members.map(({ id }) => html`<label>
        <input type="checkbox" value=${id} checked=${chosen.includes(id)} onChange=${() => toggle(id)} />${id}
      </label>`)}
      <small>To add a machine, start a member on it with <code>retry_join</code> set to this cluster. It then appears here.</small>
    </fieldset>
    <div class="planned" aria-live="polite">
      ${plan && html`<${Plan} ...${plan} overview=${overview} />`}
      ${error && html`<p class="wrong">${error.message}</p>`}
      ${!plan && !error && "Choose who joins or leaves the ring."}
    </div>
  <//>`;
}

function Plan({ steps, inherits, estimate, checks, overview }) {
  // These include the members that the running change removes.
  const leaving = steps.flatMap(s => s.step.split(" ")).filter(s => s.startsWith("-")).map(s => s.slice(1));
  return html`
    <p>${count(steps.length, "step", "steps")}: ${few(steps.map(s => stepText(s.step)), 8).join(", ")}</p>
    ${swapsOf(inherits).map(text => html`<p>${text}.</p>`)}
    <p>${estimate ? estimateText(estimate) : "The amount of data to move is unknown."}</p>
    ${leaving.length > 0 && html`<p>Then these members will stop: ${few(leaving, 8).join(", ")}. Keep their machines on until the console says that they may be switched off.</p>`}
    ${leaving.includes(overview.status.member) && html`<${Departure} overview=${overview} removed=${leaving} />`}
    ${checks.filter(c => !c.ok).map(c => html`<p class=${!c.warning && "wrong"}>${c.why}</p>`)}`;
}

function estimateText(e) {
  const time = e.duration_ns ? `, in ${duration(e.duration_ns)}, or ${duration(e.busy_duration_ns)} under load` : "";
  return `About ${count(e.keys, "copy moves", "copies move")}, ${bytes(e.bytes)}${time}.`;
}
