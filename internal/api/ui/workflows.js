// The pages about workflows: the list of runs, and one run.

import { CallForm } from "./actors.js";
import { encodeKey, get, getExact, keyPath, post, showKey, useLoad } from "./api.js";
import {
  Dialog, Filters, html, KeyLink, Loaded, NextPage, Problem, Section, Table, Time, Title, useAction, useState, Value,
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
  ${values.map(value => html`<option>${value}</option>`)}
</select>`;

async function getRuns(queryText) {
  const query = new URLSearchParams(queryText);
  query.set("limit", pageSize);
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
    truncate((run.error ?? run.waits_for?.join("; ") ?? "").split("\n")[0]),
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
        <input key=${prefix} name="prefix" type="search" defaultValue=${prefix} placeholder="ID begins with" />
      <//>
      <div class="title">
        <h2>Runs</h2>
        <button class="quiet" onClick=${page.reload}>Reload</button>
      </div>
      <${Loaded} of=${page}>${({ runs, next }) => html`
        <${Table} columns=${["ID", "Workflow", "Status", "Started", "Took", "Why"]} rows=${runs.map(row)}
          empty=${next ? "No run was found so far." : "No run was found."} />
        <${NextPage} query=${query} after=${next}>More runs<//>`}
      <//>
    </section>`;
}

export function RunPage({ overview, type, encodedKey }) {
  const pathOf = method => "actors/" + keyPath(type, encodedKey, method);
  const history = useLoad(getExact, pathOf("describe"), run => run?.ended ? 0 : 2000);
  const action = useAction(history.reload);
  const mayWrite = overview.right !== "read";
  const parents = [["Workflows", "#/workflows"], [type, "#/workflows?" + new URLSearchParams({ workflow: type })]];
  return html`
    <${Title} text=${showKey(encodedKey)} parents=${parents} />
    <${Problem} error=${action.error} />
    <${Loaded} of=${history}>${run => html`
      <section id="run">
        <${Summary} run=${run} />
        ${mayWrite && !run.ended && run.status !== "compensating" && html`
          <${Controls} status=${run.status} send=${method => action.run(post(pathOf(method)))} />`}
      </section>
      ${mayWrite && awaitedSignals(run).length > 0 && html`
        <${Signals} type=${type} encodedKey=${encodedKey} awaited=${awaitedSignals(run)} onDone=${history.reload} />`}
      <${Section} id="steps" title="Steps and children">
        <ol class="timeline">${run.steps.map(step => html`<${Step} overview=${overview} run=${run} step=${step} />`)}</ol>
        ${!run.steps.length && html`<p class="none">The run has taken no step.</p>`}
      <//>`}
    <//>`;
}

function Summary({ run }) {
  const value = v => v === undefined ? "not shown: it has more than 4 KiB, or is no JSON" : html`<${Value} value=${v} />`;
  const facts = [
    ["Status", html`<${Status} of=${run.status} />`],
    ["Error", run.error && html`<span class="wrong">${run.error}</span>`],
    ["Waits", run.waits_for?.join("\n")],
    ["Started", run.started && html`<${Time} at=${run.started} />`],
    [run.ended ? "Took" : "Age", run.started && elapsed(run.started, run.ended ?? run.now)],
    ["Deadline", !run.ended && run.deadline && html`<${Time} at=${run.deadline} />`],
    ["Input", run.started && value(run.input)],
    ["Output", run.status === "succeeded" && value(run.output)],
    ...(run.signals ?? []).map(s => ["Signal", html`${s.name} is not taken: ${value(s.value)}`]),
  ];
  return html`<dl>${facts.map(([name, content]) => content && html`<dt>${name}</dt><dd>${content}</dd>`)}</dl>`;
}

function Controls({ status, send }) {
  const [isAsking, setAsking] = useState(false);
  return html`
    <p class="actions">
      ${status === "paused" && html`<button id="resume" onClick=${() => send("resume")}>Resume</button>`}
      <button id="cancel" class="quiet" onClick=${() => setAsking(true)}>Cancel the run</button>
    </p>
    ${isAsking && html`<${Dialog} id="sure" title="Cancel the run?" action="Cancel the run" isDangerous
      onSubmit=${() => send("cancel")} onClose=${() => setAsking(false)}>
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

function Signals({ type, awaited, ...rest }) {
  const methods = useLoad(get, "types");
  const form = (all, name) => {
    const method = all.find(m => m.type === type && m.method === "signal:" + name);
    if (!method) return html`<p class="none">The signal ${name} is private, or this member's program lacks it.</p>`;
    return html`<${CallForm} method=${method} action="Send ${name}" answerName="Receipt" ...${rest} />`;
  };
  // The key empties the form when the next step waits for the same signal.
  const item = (all, { name, step }) => html`<li key=${name + " " + step}><h3>${name}</h3>${form(all, name)}</li>`;
  return html`<${Section} id="signals" title="Send a signal">
    <${Loaded} of=${methods}>${all => html`<ul>${awaited.map(signal => item(all, signal))}</ul>`}<//>
  <//>`;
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
