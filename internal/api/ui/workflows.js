// The pages about workflows: the list of runs, and one run.

import { defineAction, Verdict } from "./actions.js";
import { Answer, MessageForm } from "./actors.js";
import { encodeKey, get, getExact, keyPath, post, showKey, unquote, useAllowed, useLoad } from "./api.js";
import {
  cursorOf, Dialog, Filters, html, KeyLink, Loaded, Problem, QueryPager, Reload, SearchField, SearchHint, Section, Table, Time, Title,
  useState, Value,
} from "./components.js";
import { elapsed, truncate } from "./format.js";

const pageSize = 50;
// A page of the API may be empty, if the runs that it has read have other statuses.
const maxEmptyPages = 20;

const statuses = ["running", "waiting", "compensating", "paused", "succeeded", "failed", "canceled", "terminated", "pending"];
const levels = {
  succeeded: "good", running: "busy", waiting: "busy", compensating: "warning", paused: "warning", skipped: "warning", failed: "bad",
};

const Status = ({ of }) => html`<span class="status" data-level=${levels[of]}>${of}</span>`;

const Choice = ({ name, values, query }) => html`<select name=${name} aria-label=${name} value=${query.get(name) ?? ""}>
  <option value="">Any ${name}</option>
  ${values.map(value => html`<option value=${value}>${value}</option>`)}
</select>`;

async function getRuns(queryText) {
  const query = new URLSearchParams(queryText);
  query.set("limit", pageSize);
  query.set("after", cursorOf(query));
  query.set("prefix", unquote(query.get("prefix") ?? ""));
  for (let requests = 1; ; requests++) {
    const page = await get("workflows?" + query);
    if (page.runs.length || !page.next || requests === maxEmptyPages) return page;
    query.set("after", page.next);
  }
}

export function RunsPage({ overview, query }) {
  const page = useLoad(getRuns, String(query));
  const prefix = query.get("prefix") ?? "";
  const isByID = prefix || query.get("by_id") === "true";
  const link = key => html`<${KeyLink} overview=${overview} of=${key} text=${showKey(encodeKey(key))} />`;
  const row = run => [
    link({ type: run.workflow, key: run.id, key_base64: run.id_base64 }),
    run.workflow,
    html`<${Status} of=${run.status} />`,
    html`<${Time} at=${run.started} />`,
    run.started && run.ended && elapsed(run.started, run.ended),
    html`<${Why} run=${run} />`,
  ];
  return html`
    <${Title} text="Workflows" />
    <section id="runs">
      <${Filters}>
        <${Choice} name="workflow" values=${overview.workflows} query=${query} />
        <${Choice} name="status" values=${statuses} query=${query} />
        <select name="by_id" aria-label="order" value=${isByID ? "true" : ""} disabled=${Boolean(prefix)}>
          <option value="">Newest first</option><option value="true">By ID</option>
        </select>
        <${SearchField} name="prefix" label="ID begins with" text=${prefix} />
      <//>
      <div class="title">
        <h2>Runs</h2>
        <${Reload} />
      </div>
      <${QueryPager} page=${page} query=${query} />
      <${Loaded} of=${page}>${({ runs, next }) => html`
        <${Table} columns=${["ID", "Workflow", "Status", "Started", "Took", "Why"]} rows=${runs.map(row)}
          empty=${next ? "No run was found so far." : "No run was found."} />
        ${page.data?.runs.length === 0 && html`<${SearchHint} text=${prefix} />`}`}
      <//>
    </section>`;
}

/** Why tells what holds a run up, or why it has ended. While it compensates, its error is only the cause of that. */
function Why({ run }) {
  const waits = run.waits_for?.join("; ");
  const [first, second] = (run.status === "paused" ? [run.error, waits] : [waits, run.error])
    .filter(Boolean).map(text => truncate(text.split("\n")[0]));
  return first && html`${first}<small>${second}</small>`;
}

export function RunPage({ overview, type, encodedKey }) {
  const pathOf = method => "actors/" + keyPath(type, encodedKey, method);
  const history = useLoad(getExact, pathOf("describe"), run => run?.ended ? 0 : 2000);
  const allowed = useAllowed(type, encodedKey);
  /** @type {Target} */
  const target = { name: `${type}/${showKey(encodedKey)}`, pathOf, method: name => allowed.data?.methods.find(m => m.method === name) };
  const parents = [["Workflows", "#/workflows"], [type, "#/workflows?" + new URLSearchParams({ workflow: type })]];
  return html`
    <${Title} text=${showKey(encodedKey)} parents=${parents} />
    <${Loaded} of=${history}>${run => html`
      <section id="run">
        <${Summary} run=${run} />
        <${Loaded} of=${allowed}>${() => html`<${Controls} run=${run} target=${target} />`}<//>
      </section>
      <${Signals} run=${run} target=${target} />
      <${Section} id="steps" title="Steps and children">
        <ol class="timeline">${run.steps.map(step => html`<${Step} overview=${overview} run=${run} step=${step} />`)}</ol>
        ${!run.steps.length && html`<p class="none">The run has no steps yet.</p>`}
      <//>`}
    <//>`;
}

function Summary({ run }) {
  const value = v => v === undefined ? "not shown: it is larger than 4 KiB, or is not JSON" : html`<${Value} value=${v} />`;
  const facts = [
    ["Status", html`<${Status} of=${run.status} />`],
    ["Error", run.error && html`<span class="wrong">${run.error}</span>`],
    ["Waiting", run.waits_for?.join("\n")],
    ["Pivot", !run.ended && run.pivot && `Step ${run.pivot} has started, so the run cannot be canceled.`],
    ["Started", run.started && html`<${Time} at=${run.started} />`],
    [run.ended ? "Took" : "Age", run.started && elapsed(run.started, run.ended ?? run.now)],
    ["Deadline", !run.ended && run.deadline && html`<${Time} at=${run.deadline} />`],
    ["Input", run.started && value(run.input)],
    ["Output", run.status === "succeeded" && value(run.output)],
    ...(run.signals ?? []).map(s => ["Signal", html`${s.name} is pending: ${value(s.value)}`]),
  ];
  return html`<dl>${facts.map(([name, content]) => content && html`<dt>${name}</dt><dd>${content}</dd>`)}</dl>`;
}

/**
 * @typedef {object} Target The run that a page is about.
 * @property {string} name
 * @property {(method: string) => string} pathOf
 * @property {(name: string) => import("./api.js").Method | undefined} method returns one that the viewer may call
 */

const resume = defineAction("resume", ({ answer: run }) => run.ended
  ? html`<${Verdict} level="notice">The run has ended. Its status is ${run.status}<//>`
  : html`<${Verdict}>The run is resumed<//><p>It pauses again if the cause remains.</p>`);

// The run may have moved on since the page has offered to cancel it.
const cancel = defineAction("cancel", ({ answer: run }) => {
  if (run.ended && run.status !== "canceled") return html`<${Verdict} level="warning">Too late: the run's status is ${run.status}<//>`;
  if (run.pivot) return html`<${Verdict} level="warning">Too late: step ${run.pivot} has started and cannot be undone<//>`;
  return html`<${Verdict}>${run.ended ? "The run is canceled" : "The run was asked to stop"}<//>
    ${!run.ended && html`<p>Its page shows how it ends. It may still succeed, if its last step does.</p>`}`;
});

/** @param {{run: object, target: Target}} props */
function Controls({ run, target: { name, pathOf, method } }) {
  const [isAsking, setAsking] = useState(false);
  const isCompensating = run.status === "compensating" || run.steps.some(step => step.compensation && step.started);
  const mayResume = method("resume") && run.status === "paused";
  const mayCancel = method("cancel") && !run.ended && !run.pivot && !isCompensating;
  return (mayResume || mayCancel) && html`
    <p class="actions">
      ${mayResume && html`<button id="resume" onClick=${() => resume({ title: "Resume " + name, path: pathOf("resume") })}>Resume</button>`}
      ${mayCancel && html`<button id="cancel" class="quiet" onClick=${() => setAsking(true)}>Cancel the run</button>`}
    </p>
    ${mayCancel && isAsking && html`<${Dialog} id="sure" title="Cancel the run ${name}?" action="Yes, cancel it" isDangerous
      onSubmit=${() => cancel({ title: "Cancel " + name, path: pathOf("cancel") })} onClose=${() => setAsking(false)}>
      <p>Its children are canceled, and its steps are compensated.</p>
    <//>`}`;
}

// awaitedSignals returns the name of each signal that a run waits for, and of the first step that does.
function awaitedSignals(run) {
  if (run.status !== "waiting" && run.status !== "running") return [];
  const steps = run.steps.filter(step => ["await", "first"].includes(step.kind) && step.status === "waiting" && step.target);
  const all = steps.flatMap(step => step.target.split(" ").map(name => ({ name, step: step.name })));
  return all.filter((signal, i) => all.findIndex(other => other.name === signal.name) === i);
}

const signal = defineAction("signal", ({ action, answer: receipt }) => {
  // The method is a long poll, which answers null if it times out.
  const { data, error } = useLoad(path => post(path, JSON.stringify(receipt)), action.answerPath, delivery => delivery === null && 100);
  if (!data) {
    const isPending = !error || error.isTransient;
    return html`<${Verdict} level=${isPending ? "busy" : "warning"}>The signal is stored<//>
      ${isPending && html`<p>Waiting for the run to receive or answer it. You can close this.</p>`}<${Problem} error=${error} />`;
  }
  const isUpdate = JSON.stringify(data.answer) !== "{}"; // the answer of a plain signal is actor.None
  return isUpdate ? html`<${Verdict}>The run answered<//><${Answer} value=${data.answer} />`
    : html`<${Verdict}>The run received the signal<//>`;
});

/** @param {{run: object, target: Target}} props */
function Signals({ run, target: { name: runName, pathOf, method } }) {
  const offered = awaitedSignals(run).filter(({ name }) => method("signal:" + name));
  const send = (name, body) =>
    signal({ title: `Send ${name} to ${runName}`, path: pathOf("signal:" + name), body, answerPath: pathOf("answer:" + name) });
  // The key empties the form when the next step waits for the same signal.
  const item = ({ name, step }) => html`<li key=${name + " " + step}>
    <h3>${name}</h3>
    <${MessageForm} takes=${method("signal:" + name).takes} action="Send ${name}" onSubmit=${body => send(name, body)} />
  </li>`;
  return offered.length > 0 && html`<${Section} id="signals" title="Send a signal"><ul>${offered.map(item)}</ul><//>`;
}

// Step draws a step as a bar, on a track that spans the run.
function Step({ overview, run, step }) {
  const sinceStart = time => Date.parse(time ?? run.now) - Date.parse(run.started);
  const position = time => 100 * sinceStart(time) / Math.max(sinceStart(run.ended), 1);
  const bar = { "--start": position(step.started) + "%", "--length": position(step.ended) - position(step.started) + "%" };
  const [, type, key] = ["call", "child"].includes(step.kind) && step.target.match(/^(.*?)\/(.*)$/s) || [];
  const target = step.kind === "first" ? step.target?.replaceAll(" ", " or ") : step.target;
  return html`<li data-level=${levels[step.status]}>
    <b>${step.name}</b>
    <span>${step.started ? `${step.status}, ${elapsed(step.started, step.ended ?? run.now)}` : "not run"}</span>
    <div class="track">${step.started && html`<span style=${bar}></span>`}</div>
    <small>
      ${step.compensation ? "compensation" : step.kind} ${type ? html`<${KeyLink} overview=${overview} of=${{ type, key }} />` : target}
      ${step.attempts > 1 && ` (${step.attempts} attempts)`}
    </small>
    <small><${Value} value=${step.result} error=${step.error} /></small>
  </li>`;
}
