// Actions: the requests that a viewer sends with a button. Each takes effect once, and ends in a receipt.
//
// A press of a button opens the receipt at once. It is modal, so no click or key can begin another
// action until the viewer has closed it. An action whose outcome is unknown is kept with its
// idempotency key, also across a reload. Sending the same request again then repeats that action.

import { get, post, reload } from "./api.js";
import { Dialog, html, Problem, Time, useState } from "./components.js";

/**
 * @typedef {object} Request
 * @property {string} title what it does, in the imperative
 * @property {string} path
 * @property {string} [body]
 * @property {boolean} [reads] it changes nothing
 * @property {boolean} [isSetting] its route takes seen_revision in place of an idempotency key
 *
 * @typedef {object} Attempts What all attempts of one action share.
 * @property {string} kind see defineAction
 * @property {string} at the time of the first attempt
 * @property {string} key the idempotency key
 * @property {number} [revision] of the placement before the first attempt of a setting
 *
 * @typedef {Request & Attempts} Action
 *
 * @typedef {object} Receipt
 * @property {Action} action
 * @property {"sending" | "done" | "refused" | "unknown"} state
 * @property {boolean} [isRepeat] an earlier attempt has had an unknown outcome
 * @property {unknown} [answer]
 * @property {import("./api.js").Failure} [error]
 */

const unsettledItem = `chainmail-unsettled ${location.pathname}`; // a proxy may serve several clusters
const keyRetentionMs = 24 * 3600e3; // how long an actor remembers an idempotency key, by default
// During a rollout, one member may refuse with these what another has accepted.
const versionCodes = ["unknown-path", "bad-request", "rejected"];

/** @type {(request: Request) => string} */
const identityOf = ({ path, body = "" }) => `${path} ${body.trim()}`;

/** @type {Map<string, Action>} the actions that were sent and have no known outcome, by identityOf */
const unsettled = new Map(JSON.parse(sessionStorage.getItem(unsettledItem)));

const outcomes = {}; // by Action.kind

/** @type {Receipt | undefined} */
let shown;
/** @type {Action | undefined} the latest action, if it was refused for a reason that may pass */
let postponed;
let render = () => {}; // set by Receipts

/** @param {Receipt} [receipt] */
function show(receipt) {
  shown = receipt;
  render();
}

/** @param {(actions: Map<string, Action>) => void} edit */
function editUnsettled(edit) {
  edit(unsettled);
  try {
    sessionStorage.setItem(unsettledItem, JSON.stringify([...unsettled]));
  } catch {
    // The storage is full. The actions are still known until the page is reloaded.
  }
}

/**
 * defineAction returns the function that a button calls to begin an action of one kind.
 * @param {string} kind
 * @param {Function} Outcome the component that shows the answer; it gets action, answer and overview
 * @returns {(request: Request) => void}
 */
export function defineAction(kind, Outcome) {
  outcomes[kind] = Outcome;
  return request => {
    if (shown) return; // a second event has arrived before the receipt was rendered
    moveFocusOffButton();
    const key = crypto.getRandomValues(new Uint32Array(4)).join("-"); // randomUUID needs HTTPS
    const earlier = [...unsettled.values(), postponed].find(action => action && identityOf(action) === identityOf(request));
    send(earlier ?? { ...request, kind, key, at: new Date().toISOString() });
  };
}

// A dialog that closes gives the focus back. On the button, one more Enter would begin another action.
function moveFocusOffButton() {
  const section = document.activeElement.closest("section");
  section?.setAttribute("tabindex", "-1");
  section?.focus({ preventScroll: true });
}

// The second click of a double click lands on whatever the first one has put under the pointer.
addEventListener("click", e => {
  if (e.detail < 2 || !e.target.closest("button:not(.repeats)")) return;
  e.preventDefault();
  e.stopPropagation();
}, { capture: true });
// On the backdrop of a dialog, it would select a word.
addEventListener("mousedown", e => e.detail > 1 && e.target.matches("dialog") && e.preventDefault());

/**
 * send makes one attempt, and shows its receipt.
 * @param {Action} action
 */
async function send(action) {
  const id = identityOf(action), isRepeat = unsettled.has(id);
  show({ action, state: "sending" });
  let receipt;
  try {
    if (action.isSetting) action.revision ??= (await get("placement?current=true")).revision;
    if (!action.reads) editUnsettled(all => all.set(id, action));
    receipt = { state: "done", answer: await postOnce(action) };
  } catch (error) {
    // A repeat that is turned away before it reaches the key tells nothing about the first attempt.
    const isTurnedAway = !error.code || error.isTransient || [401, 403].includes(error.status) || versionCodes.includes(error.code);
    const isUnknown = unsettled.has(id) && (error.isUnknown || isRepeat && isTurnedAway);
    receipt = { state: isUnknown ? "unknown" : "refused", error };
  }
  if (receipt.state !== "unknown") editUnsettled(all => all.delete(id));
  // The browser may have repeated the request by itself, so even this one keeps its idempotency key.
  postponed = receipt.state === "refused" && receipt.error.isTransient ? action : undefined;
  show({ ...receipt, action, isRepeat });
  if (!action.reads) reload();
}

/** @param {Action} action */
function postOnce({ path, body, reads, isSetting, key, revision }) {
  if (isSetting) return post(`${path}?seen_revision=${revision}`, body);
  return post(path, body, reads ? {} : { "Idempotency-Key": key });
}

/** Verdict is the first line of a receipt. */
export const Verdict = ({ level = "good", children }) => html`<p class="status verdict" data-level=${level}>${children}</p>`;

/** Receipts shows the receipt of the latest action, and the earlier actions whose outcomes are unknown. */
export function Receipts({ overview }) {
  const [, setRenders] = useState(0);
  render = () => setRenders(n => n + 1);
  const forget = id => { editUnsettled(all => all.delete(id)); render(); };
  const item = ([id, action]) => action !== shown?.action && html`<li key=${id} class="notice">
    <p><b>${action.title}</b>, sent at <${Time} at=${action.at} />, may have taken effect.</p>
    <button class="quiet" name="show" onClick=${() => show({ action, state: "unknown" })}>Show</button>
    <button class="quiet" name="forget" onClick=${() => forget(id)}>Forget</button>
  </li>`;
  return html`
    <ul id="unsettled">${[...unsettled].map(item)}</ul>
    ${shown && html`<${ReceiptDialog} key=${shown.state} receipt=${shown} overview=${overview} />`}`;
}

/** @param {{receipt: Receipt, overview?: object}} props */
function ReceiptDialog({ receipt, overview }) {
  const { action, state, answer, error, isRepeat } = receipt;
  const mayRepeat = state === "unknown" || error?.isTransient;
  const isRemembered = Date.now() - Date.parse(action.at) < keyRetentionMs && !error?.isExpired;
  const close = () => shown === receipt && show(); // the event may come after the next receipt
  const problem = error && state === "unknown" ? { message: error.message } : error; // its hint is for callers without a key
  const content = {
    sending: () => html`<${Verdict} level="busy">Sending…<//>`,
    done: () => html`
      <${outcomes[action.kind]} action=${action} answer=${answer} overview=${overview} />
      ${isRepeat && html`<p>This was a retry of an attempt that got no answer.${isRemembered && " It took effect only once."}</p>`}`,
    refused: () => isRepeat && action.isSetting
      ? html`<${Verdict} level="warning">The retry was refused, but the first attempt may have taken effect<//>`
      : html`<${Verdict} level="bad">${action.reads ? "The query failed" : "It has not taken effect"}<//>`,
    unknown: () => html`
      <${Verdict} level="warning">It may have taken effect<//>
      <p>${isRemembered ? "Send it again to find out. That is safe: it takes effect at most once."
        : "Check the state first. The idempotency key may have expired, so a retry could take effect again."}</p>`,
  };
  return html`<${Dialog} id="receipt" title=${action.title} action=${mayRepeat && "Send again"} isLocked=${state === "sending"}
    onSubmit=${() => shown === receipt && send(action)} onClose=${close}>
    <div role="status" data-state=${state}>${content[state]()}<${Problem} error=${problem} /></div>
    <dl>
      ${action.body && html`<dt>Message</dt><dd><code>${action.body}</code></dd>`}
      <dt>Sent</dt><dd><${Time} at=${action.at} /></dd>
      ${!action.reads && !action.isSetting && html`<dt>Idempotency key</dt><dd><code>${action.key}</code></dd>`}
    </dl>
  <//>`;
}
