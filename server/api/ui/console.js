const $ = (selector, of = document) => of.querySelector(selector);
const kept = "chainmail-token"; // in the session's storage, which ends with the tab
const patience = 15000; // milliseconds until a member counts as silent
let all; // the last overview
let chosen; // the member whose part of the ring is shown

// Text from the cluster becomes text nodes only, whatever it contains.
function make(tag, attributes = {}, ...content) {
  const svg = ["svg", "path", "text"].includes(tag);
  const x = svg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) if (value !== undefined && value !== false) x.setAttribute(name, value);
  x.append(...content);
  return x;
}

// Sends a request. The API is beside the page, under whatever prefix.
async function send(path, message, headers = {}) {
  const token = sessionStorage.getItem(kept);
  if (token) headers.Authorization = "Bearer " + token;
  const answer = await fetch("../v1/" + path, { headers, signal: AbortSignal.timeout(patience), ...message && { method: "POST", body: JSON.stringify(message) } });
  if (answer.ok) return answer.json();
  const problem = await answer.json().catch(() => ({ detail: `The server answered ${answer.status}` }));
  throw Object.assign(new Error(problem.detail), { code: problem.code, hint: problem.hint, status: answer.status });
}

function complain(error) {
  $("#problem").hidden = !error;
  $("#problem").textContent = error ? [error.message, error.hint].filter(Boolean).join(". ") : "";
}

const number = (x, digits = 3) => new Intl.NumberFormat("en", { maximumSignificantDigits: digits }).format(x);
const short = x => new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format(x);
const bytes = x => short(x).replace("B", "G") + "B"; // short writes a billion as B
const percent = x => x && x < .01 ? "< 1 %" : Math.round(100 * x) + " %";
const few = (texts, n = 3) => texts.length > n + 1 ? [...texts.slice(0, n), `and ${texts.length - n} more`] : texts;
function span(ns) {
  for (const [unit, size] of [["h", 36e11], ["min", 6e10], ["s", 1e9], ["ms", 1e6]]) if (ns >= size) return number(ns / size, 2) + " " + unit;
  return number(ns / 1e3, 2) + " µs";
}

// The hues of neighbours differ much, for any number of members.
const hueOf = id => Math.round(215 + 137.5 * all.ownership.members.indexOf(id)) % 360;
function paint(x, id) {
  x.dataset.hue = "";
  x.style.setProperty("--hue", hueOf(id));
  return x;
}

function show() {
  const { health, status, change } = all;
  $("#health").dataset.level = health.level;
  const set = (x, text) => { if (x.textContent !== text) x.textContent = text; }; // so that it is read aloud only if it is new
  set($("#health h1"), health.text);
  set($("#health .next"), health.next ? "Next: " + health.next : "");
  document.title = health.text;
  $("#cluster").hidden = !status.cluster_id;
  $("#cluster").classList.remove("stale");
  for (const x of document.querySelectorAll("[data-right]")) x.hidden = all.right !== x.dataset.right;
  showChange(change);
  showLoad(all.minutes);
  showRing(all.ownership, status);
  showMembers(all.members);
  showKeys();
  showEvents();
  if (nextRuns === undefined && status.cluster_id) listRuns(nextRuns = "").catch(() => { nextRuns = undefined; });
  if (status.cluster_id) { refresh("topics", topicItems); refresh("indexes", indexItem); }
  if ($("#run").open) showRun(shownRun).catch(showRunError);
  $("footer").textContent = `Seen by ${status.member} at ${new Date(all.at).toLocaleTimeString()}. Placement ${status.version}, leader ${status.leader || "unknown"}, program ${status.program_version || "unknown"}.`;
}

function showChange(change) {
  $("#change").hidden = !change;
  if (!change) return;
  const { add = [], remove = [], chain = [] } = change;
  const done = [...add.map(id => "+" + id), ...remove.map(id => "-" + id)].filter(s => !chain.includes(s)).slice(0, change.steps_done);
  const step = (text, state, note = "") => make("li", { class: state, "aria-current": state === "now" && "step" }, text.replace(/^-/, "−") + note);
  const stage = { copy: ", copying", switch: ", switching" }[change.stage] ?? "";
  const first = done.length > 3 ? [step(`${done.length} done`, "done")] : done.map(s => step(s, "done"));
  const active = (change.step ?? "").split(" "); // members that are down may leave together
  $(".chain").replaceChildren(...first, ...few(chain, 5).map((s, i) => !i || active.includes(s) ? step(s, "now", stage) : step(s, "")));
  const fills = (change.filling ?? []).flatMap(m => m.filling.map(f => ({ ...f, id: m.id }))).filter(f => f.copied < 1).sort((a, b) => a.copied - b.copied)
    .map(f => `${f.id} has copied ${percent(f.copied)} of its ranges, ${short(f.keys)} keys` + (f.keys_left > 0 ? `, about ${short(f.keys_left)} left` : ""));
  const reasons = [
    ...change.time_left_ns ? [`About ${span(change.time_left_ns)} left`] : [],
    ...few((all.status.waiting ?? []).map(text => text.replace(/^w/, "W"))), ...few(fills),
    ...few((change.errors ?? []).map(e => `Last error of ${e.member}, ${span(e.age_ns)} ago: ${e.what}`))];
  $(".reasons").replaceChildren(...reasons.map(text => make("li", {}, text)));
  $("[data-steer=pause]").hidden = change.paused;
  $("[data-steer=resume]").hidden = !change.paused;
}

// Draws lines over the last hour. Values are heights from 0 to 1, the last minute first.
const line = values => values.map((v, i) => `${i ? "L" : "M"}${60 - i} ${(1 - v).toFixed(3)}`).join("");
function draw(figure, about, marks, ...paths) {
  const svg = make("svg", { viewBox: "0 0 60 1", preserveAspectRatio: "none", role: "img", "aria-label": about });
  for (const [v] of marks) svg.append(make("path", { class: "grid", d: `M0 ${1 - v}H60` }));
  svg.append(...paths.map(([name, d]) => make("path", { class: name, d })));
  const labels = marks.map(([v, text]) => { const x = make("span", { "aria-hidden": true }, text); x.style.top = 100 * (1 - v) + "%"; return x; });
  $(".chart", figure).replaceChildren(svg, ...labels);
  if (!$(".times", figure)) figure.append(make("p", { class: "times", "aria-hidden": true }, make("span", {}, "an hour ago"), make("span", {}, "now")));
}

function showLoad(minutes) {
  const last = minutes[0] ?? { per_second: 0, p50_ns: 0, p99_ns: 0, failed: 0 };
  const most = nice(Math.max(1, ...minutes.map(m => m.per_second)));
  const rates = line(minutes.map(m => m.per_second / most));
  const failed = minutes.reduce((sum, m) => sum + m.failed, 0);
  $("#rate output").textContent = number(last.per_second) + " /s";
  $("#rate figcaption p").textContent = failed ? `${short(failed)} failed in the last hour` : "none failed";
  draw($("#rate"), `Calls per second, at most ${number(most)}`, [[0, ""], [1, number(most)]],
    ["area", minutes.length > 1 ? `${rates}V1H60Z` : ""], ["main", rates],
    ["failed", minutes.map((m, i) => m.failed ? `M${60 - i} 1v0` : "").join("")]);

  const steps = [1e5, 1e6, 1e7, 1e8, 1e9, 1e10]; // each is ten times the one before
  const high = Math.max(2, steps.findIndex(s => s >= Math.max(...minutes.map(m => m.p99_ns))));
  const height = ns => Math.min(Math.max(Math.log10(ns / steps[0]) / high, 0), 1);
  const busy = of => minutes.map(m => height(m[of] || steps[0]));
  const longest = 5e9; // the last of calls.Bounds; slower calls are counted, but not timed
  const took = ns => ns < longest ? `${span(ns)} at most` : `over ${span(ns)}`;
  $("#latency output").textContent = last.per_second ? (last.p50_ns < longest ? "" : "> ") + span(last.p50_ns) : "–";
  $("#latency figcaption p").textContent = last.per_second ? `one of a hundred takes over ${span(last.p99_ns)}` : "";
  draw($("#latency"), `Half of the calls take ${took(last.p50_ns)}, ${last.p99_ns < longest ? 99 : 1} % take ${took(last.p99_ns)}`,
    steps.slice(0, high + 1).map((s, i) => [i / high, i ? span(s) : ""]), ["second", line(busy("p99_ns"))], ["main", line(busy("p50_ns"))]);
}

// nice returns the next round number.
function nice(x) {
  const size = 10 ** Math.floor(Math.log10(x));
  return [1, 2, 3, 4, 5, 6, 8, 10].find(n => n * size >= x) * size;
}

// Each part of the circle is a tick in the colour of its owner. During a change, a second tick
// outside shows the next owner, if that is another one.
function showRing({ members, owners, then }, status) {
  const figure = $(".ring"), paths = new Map();
  const tick = (owner, i, from, to) => {
    if (owner < 0) return;
    const at = 2 * Math.PI * (i + .5) / owners.length, x = Math.sin(at), y = -Math.cos(at);
    const d = `M${(x * from).toFixed(1)} ${(y * from).toFixed(1)}L${(x * to).toFixed(1)} ${(y * to).toFixed(1)}`;
    paths.set(owner, (paths.get(owner) ?? "") + d);
  };
  owners.forEach((owner, i) => {
    tick(owner, i, 118, 140);
    if (then && then[i] !== owner) tick(then[i], i, 147, 156);
  });
  const about = `The ring: ${members.filter((_, i) => paths.has(i)).map(id => `${id} owns ${percent(share(id))}`).join(", ")}`;
  const svg = make("svg", { viewBox: "-160 -160 320 320", role: "img", "aria-label": about });
  for (const [owner, d] of paths) svg.append(paint(make("path", { d, class: members[owner] === chosen ? "chosen" : "" }), members[owner]));
  const [big, small] = members.includes(chosen) ? [percent(share(chosen)), chosen] : [status.ring.length, status.ring.length === 1 ? "member" : "members on the ring"];
  svg.append(make("text", { y: 10 }, big), make("text", { y: 34, class: "label" }, small));
  figure.replaceChildren(svg);
  figure.classList.toggle("chosen", members.includes(chosen));
}

const share = id => {
  const i = all.ownership.members.indexOf(id);
  return all.ownership.owners.filter(x => x === i).length / (all.ownership.owners.length || 1);
};

// troubleOf returns what is wrong with a member and how bad that is, or an empty list.
function troubleOf(m) {
  if (m.store_missing) return ["store is missing", "bad"];
  if (m.down) return ["down", "bad"];
  if (!m.reachable) return ["no answer", "bad"];
  if (m.store?.full) return ["disk is full", "busy"];
  if (m.refilling) return ["fetching its copies", "busy"];
  if (m.phase && m.phase !== "serving") return [m.phase, "busy"];
  return [];
}

function stateOf(m) {
  const [trouble, level] = troubleOf(m), state = m.cause ? `${m.state} (${m.cause})` : m.state;
  if (state === "active") return [trouble ?? (m.leader ? "leader" : "up"), level];
  return [trouble ? `${state}, ${trouble}` : state, level];
}

// Members with troubles come first. Rows stay where they are if they can, because a row that moves
// loses the focus.
function showMembers(members) {
  const body = $("tbody"), old = new Map([...body.rows].map(r => [r.dataset.id, r]));
  const rows = members.map(m => {
    const row = old.get(m.id) ?? make("tr", { "data-id": m.id }, make("th", { scope: "row" }, make("button", { type: "button" }, m.id)), make("td"), ...[0, 1, 2, 3, 4].map(i => make("td", { class: i < 2 ? "number" : "number wide" })));
    const [state, level = ""] = stateOf(m), [, a, b, c, disk, hits, debt] = row.cells, store = m.reachable && m.store, owns = share(m.id);
    row.dataset.level = level;
    paint(row, m.id).title = [m.address, m.zone && "zone " + m.zone, m.reachable ? "up for " + span(m.uptime_ns) : m.error].filter(Boolean).join(", ");
    a.textContent = state;
    b.textContent = owns ? percent(owns) : "–";
    c.textContent = m.reachable ? m.copies.toLocaleString("en") : "–";
    disk.textContent = store?.disk_bytes ? bytes(store.disk_bytes) : "–";
    disk.title = store?.disk_bytes ? bytes(store.free_bytes) + " free" : "";
    hits.textContent = store?.cache_hit_rate ? percent(store.cache_hit_rate) : "–";
    debt.textContent = store?.compaction_debt_bytes ? bytes(store.compaction_debt_bytes) : "–";
    return row;
  }).sort((a, b) => !a.dataset.level - !b.dataset.level);
  if (rows.length === body.rows.length && rows.every((r, i) => r === body.rows[i])) return;
  const focus = document.activeElement;
  body.replaceChildren(...rows);
  if (body.contains(focus)) focus.focus();
}

function choose(id) {
  if (id === chosen) return;
  chosen = id;
  showRing(all.ownership, all.status);
}
const rowOf = e => e.target.closest("tr")?.dataset.id;
$("tbody").addEventListener("pointerover", e => choose(rowOf(e)));
$("tbody").addEventListener("pointerleave", () => choose());
$("tbody").addEventListener("focusin", e => choose(rowOf(e)));
$("tbody").addEventListener("focusout", () => choose());

function showKeys() {
  const most = all.hot[0]?.per_second;
  $("#hot ol").replaceChildren(...all.hot.slice(0, 7).map(k => {
    const bar = make("span", { class: "bar" });
    bar.style.setProperty("--part", 100 * k.per_second / most + "%");
    return paint(make("li", { title: `${k.type} ${k.key}, owned by ${k.member}` }, make("b", {}, k.key), make("i", {}, number(k.per_second, 2) + " /s"), bar), k.member);
  }));
  $("#late ol").replaceChildren(...all.late.map(k => make("li", {}, make("b", { title: `${k.type} ${k.key}` }, k.key),
    make("i", {}, `${k.calls} ${k.calls === 1 ? "call" : "calls"}, ${span(k.age_ns)}`), make("small", {}, k.why))));
}

// Fills a list from the route with the same name, unless the last request is still under way.
const refreshing = new Set();
async function refresh(name, items) {
  if (refreshing.has(name)) return;
  refreshing.add(name);
  try {
    const list = await send(name);
    $(`#${name}`).hidden = !list.length;
    $(`#${name} ol`).replaceChildren(...list.flatMap(items));
  } catch {} // look reports a member that does not answer
  refreshing.delete(name);
}
const item = (name, value, note) => make("li", {}, make("b", { title: name }, name), make("i", {}, value), ...note ? [make("small", {}, note)] : []);
const total = (list, of) => list.reduce((sum, x) => sum + Number(of(x)), 0);

function topicItems(t) {
  const subscribers = Map.groupBy(t.partitions.flatMap(p => p.subscribers ?? []), s => `${s.type} ${s.key}`);
  return [item(t.name, `${short(total(t.partitions, p => p.next - p.first))} events, ${bytes(total(t.partitions, p => p.bytes))}`, t.error),
    ...Array.from(subscribers, ([name, parts]) => item("→ " + name, `lag ${short(total(parts, s => s.lag))}`, parts.find(s => s.error)?.error))];
}

const indexItem = x => item(`${x.type} ${x.index}`, x.unindexed ? `building, ${Math.floor(100 * x.indexed / (x.indexed + x.unindexed))} %` : "built",
  x.missing_on && `Waits for the upgrade of ${few(x.missing_on).join(", ")}`);

const levels = { succeeded: "good", running: "busy", waiting: "busy", compensating: "warning", paused: "warning", skipped: "warning", failed: "bad" };
const runPath = (run, method) => ["actors", run.workflow, run.id, method].map(encodeURIComponent).join("/");
let nextRuns; // where the listing continues; undefined until the first one
let shownRun; // the run whose timeline is open

// A listing reads many keys, so it is not repeated with each look.
async function listRuns(after = "") {
  const page = await send("workflows?" + new URLSearchParams([...new FormData($("#runs form")), ["after", after]]));
  const items = page.runs.map(run => {
    const button = make("button", { type: "button" }, `${run.workflow} ${run.id}`);
    button.onclick = () => act(async () => { await showRun(shownRun = run); $("#run").showModal(); });
    return make("li", {}, button, make("i", {}, run.status), make("small", {}, (run.error ?? run.waits_for?.join("; ") ?? "").split("\n")[0]));
  });
  $("#runs ol")[after ? "append" : "replaceChildren"](...items);
  $("#runs").hidden = !page.workflows.length;
  $("#more-runs").hidden = !(nextRuns = page.next ?? "");
}
$("#runs form").onsubmit = $("#runs select").onchange = e => { e.preventDefault(); act(listRuns); };
$("#more-runs").onclick = () => act(() => listRuns(nextRuns));

// Draws each step as a bar, on a track that spans the run.
async function showRun(run) {
  const h = await send(runPath(run, "describe"));
  if (run !== shownRun) return;
  const began = Date.parse(h.started ?? h.now), end = x => Date.parse(x.ended ?? h.now), whole = Math.max(end(h) - began, 1);
  const took = ms => ms < 1 ? "< 1 ms" : span(ms * 1e6);
  $("#run h2").textContent = `${h.workflow} ${h.id}`;
  $("#run .summary").textContent = h.started ? `${h.status}, started ${new Date(began).toLocaleString()}, ${took(end(h) - began)}` : h.status;
  $("#run .why").textContent = [h.error, ...h.waits_for ?? []].filter(Boolean).join("\n");
  $("#run ol").replaceChildren(...h.steps.map(s => {
    const track = make("div", { class: "track" }), start = Date.parse(s.started);
    if (s.started) {
      track.append(make("span"));
      track.style.setProperty("--start", 100 * (start - began) / whole + "%");
      track.style.setProperty("--length", 100 * (end(s) - start) / whole + "%");
    }
    const notes = [s.compensation ? "compensation" : s.kind, s.target, s.attempts > 1 && `${s.attempts} attempts`, s.error];
    return make("li", { "data-level": levels[s.status] }, make("b", {}, s.name),
      make("i", {}, s.started ? `${s.status}, ${took(end(s) - start)}` : "not needed"), track, make("small", {}, notes.filter(Boolean).join(", ")));
  }));
  const mayWrite = all.right !== "read";
  $("[data-control=resume]").hidden = !mayWrite || h.status !== "paused";
  $("[data-control=cancel]").hidden = !mayWrite || Boolean(h.ended);
}
const showRunError = e => { $("#run .why").textContent = e.message; };
for (const x of document.querySelectorAll("[data-control]")) {
  x.onclick = () => (x.dataset.control === "resume" || confirm("Cancel this run, and undo its steps?")) && send(runPath(shownRun, x.dataset.control), {}).then(look, showRunError);
}

function showEvents() {
  const more = $("#events button"), open = more.getAttribute("aria-expanded") === "true";
  const today = new Date().toDateString();
  $("#events ol").replaceChildren(...all.events.slice(0, open ? undefined : 8).map(e => {
    const at = new Date(e.at);
    return make("li", {}, make("time", { datetime: e.at }, at.toDateString() === today ? at.toLocaleTimeString() : at.toLocaleDateString()), make("span", {}, e.text));
  }));
  more.hidden = all.events.length <= 8;
  more.textContent = open ? "Only the last ones" : "Older events";
}
$("#events button").onclick = e => {
  e.target.setAttribute("aria-expanded", e.target.getAttribute("aria-expanded") !== "true");
  showEvents();
};

// Looks again and again, more often during a change, and not while nobody sees the page.
let timer, lost;
async function look() {
  clearTimeout(timer);
  if (document.hidden) return;
  try {
    all = await send("overview");
    if (lost) complain();
    lost = false;
  } catch (e) {
    lost = true;
    failed(e);
  }
  if (!lost) show();
  clearTimeout(timer);
  timer = setTimeout(look, all?.change ? 1000 : 2000);
}
document.addEventListener("visibilitychange", look);

function failed(e) {
  const needs = e.status === 401 || e.status === 403;
  $("#health").dataset.level = needs ? "" : "bad";
  $("#health h1").textContent = needs ? "A token is needed" : "This member does not answer";
  $("#health .next").textContent = "";
  $("#cluster").classList.add("stale");
  if (needs) $("#cluster").hidden = true;
  complain(e.status ? e : { message: others() });
}

// others tells where else the console is.
function others() {
  const at = (all?.members ?? []).filter(m => m.http && m.id !== all.status.member && !m.down).map(m => `${location.protocol}//${m.http}/ui/`);
  return at.length ? "The same page is at " + at.slice(0, 3).join(" and ") : "Is it running?";
}

// Does what a button says. Its error stays until the next try.
async function act(what) {
  try {
    complain();
    await what();
  } catch (e) {
    complain(e);
  }
  look();
}

const open = (id, opener) => opener.addEventListener("click", () => $(id).showModal());
for (const x of document.querySelectorAll("[data-close]")) x.onclick = () => x.closest("dialog").close();
open("#login", $("#access"));
$("#login form").onsubmit = () => {
  sessionStorage.setItem(kept, $("#token").value.trim());
  $("#token").value = "";
  act(() => {});
};

const steer = (what, id = all.change.id) => act(() => send(`changes/${encodeURIComponent(id)}:${what}`, {}));
for (const x of document.querySelectorAll("[data-steer]")) x.onclick = () => steer(x.dataset.steer);
$("#abort").onclick = () => {
  const { id } = all.change; // another change may begin while the question is open
  $("#sure form").onsubmit = () => steer("abort", id);
  $("#sure").showModal();
};

// The plan follows the choice of members.
let plan;
$("#edit").onclick = () => {
  const inTarget = m => m.state === "active" || m.state === "joining";
  $("#plan fieldset").replaceChildren($("#plan legend"), ...all.members.map(m => make("label", {}, make("input", { type: "checkbox", value: m.id, checked: inTarget(m) && "", "data-was": String(inTarget(m)) }), m.id)));
  propose();
  $("#plan").showModal();
};
$("#plan fieldset").onchange = propose;

async function propose() {
  const boxes = [...document.querySelectorAll("#plan input")], ids = (was, is) => boxes.filter(b => b.dataset.was === String(was) && b.checked === is).map(b => b.value);
  const add = ids(false, true), remove = ids(true, false), said = $(".planned"), say = (...xs) => said.replaceChildren(...xs);
  const mine = plan = {};
  $("#apply").disabled = true;
  if (!add.length && !remove.length) return say("Choose who joins or leaves the ring.");
  try {
    const p = await send("changes:plan", { add, remove, retarget: Boolean(all.change) });
    if (plan !== mine) return; // the choice has changed meanwhile
    const leave = p.steps.flatMap(s => s.step.split(" ")).filter(s => s.startsWith("-")).map(s => s.slice(1)); // also those of the running change
    const wrong = p.checks.filter(c => !c.ok);
    say(make("p", {}, `${p.steps.length} ${p.steps.length === 1 ? "step" : "steps"}: ${few(p.steps.map(s => s.step.replace(/(^| )-/g, "$1−")), 8).join(", ")}`),
      make("p", {}, p.estimate ? `About ${short(p.estimate.keys)} ${p.estimate.keys === 1 ? "copy moves" : "copies move"}, ${bytes(p.estimate.bytes)}${p.estimate.duration_ns ? ", in " + span(p.estimate.duration_ns) + ", or " + span(p.estimate.busy_duration_ns) + " under calls" : ""}.` : "It is not known how much moves."),
      ...leave.length ? [make("p", {}, `Then the ${leave.length === 1 ? "process" : "processes"} of ${leave.length > 2 ? few(leave, 8).join(", ") : leave.join(" and ")} will end.`)] : [],
      ...wrong.map(c => make("p", { class: c.warning ? "" : "wrong" }, c.why)));
    Object.assign(mine, { add, remove, retarget: Boolean(all.change), expect_version: p.version, by: "console" });
    $("#apply").disabled = wrong.some(c => !c.warning);
  } catch (e) {
    if (plan === mine) say(make("p", { class: "wrong" }, e.message));
  }
}
$("#plan form").onsubmit = () => act(() => send("changes", plan, { "Idempotency-Key": Array.from(crypto.getRandomValues(new Uint8Array(12)), b => b.toString(16)).join("-") }));

look();
