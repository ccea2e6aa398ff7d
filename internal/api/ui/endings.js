// How changes of members have ended, and which members may be switched off.

import { html, Time, useState } from "./components.js";
import { count, few } from "./format.js";

const shownEndings = 3;

const names = ids => few(ids, 8).join(", ");

/** Leavers shows an admin.Leavers. */
export const Leavers = ({ needed, released }) => html`
  ${released && html`<p><b>${names(released)} may be switched off.</b></p>`}
  ${needed && html`<p><b>Do not switch off or erase ${names(needed)}.</b></p>`}`;

// newsOf returns what an ending tells. A dismissed one is shown again when it has more to tell.
const newsOf = ({ id, goal, leavers }) => [goal.outcome, ...leavers?.released ?? []].map(x => `${id} ${x}`);

const isOpen = ending => ending.goal.outcome === "running";

/** Endings has a notice for each change that has ended, until the viewer dismisses them in this browser. */
export function Endings({ overview: { status, endings = [] } }) {
  const item = `chainmail-dismissed ${status.cluster_id}`;
  const [dismissed, setDismissed] = useState(() => localStorage.getItem(item)?.split("\n") ?? []);
  const dismiss = () => {
    const news = endings.filter(e => !isOpen(e)).flatMap(newsOf);
    setDismissed(news);
    localStorage.setItem(item, news.join("\n"));
  };
  const shown = endings.filter(e => newsOf(e).some(x => !dismissed.includes(x)));
  const notices = shown.map(e => html`<${Ending} key=${e.id} ...${e} />`);
  const earlier = notices.slice(shownEndings);
  return shown.length > 0 && html`<section id="endings" aria-label="Ended changes" aria-live="polite">
    ${notices.slice(0, shownEndings)}
    ${earlier.length > 0 && html`<details class="next">
      <summary>${count(earlier.length, "earlier change", "earlier changes")}</summary>${earlier}
    </details>`}
    ${!shown.every(isOpen) && html`<p class="actions"><button id="dismiss" class="quiet" onClick=${dismiss}>Dismiss</button></p>`}
  </section>`;
}

function Ending({ id, add, remove, why, goal, leavers, ended_at }) {
  const verdict = { running: "is not finished", done: "is done", aborted: "was aborted" }[goal.outcome];
  const asked = [add && "add " + names(add), remove && "remove " + names(remove)].filter(Boolean).join(" and ");
  const reason = goal.why || why;
  return html`<div class="notice" data-level=${goal.outcome === "done" && !leavers?.needed ? "good" : "warning"}>
    <div>
      <${Leavers} ...${leavers} />
      <p>Change ${id}${asked && `, to ${asked},`} ${verdict}.</p>
      <small><${Time} at=${new Date(ended_at).toISOString()} />${reason && ` · ${reason}`}</small>
    </div>
  </div>`;
}
