// The frame of the console: navigation, the token, and the choice of a page by the URL.
//
// A URL is #/SECTION/TYPE/KEY?QUERY. As a fragment it works under any prefix.

import { Receipts } from "./actions.js";
import { ActorPage, KeysPage, TypesPage } from "./actors.js";
import { decode, get, getToken, reload, setToken, useLoad } from "./api.js";
import { Departure, Elsewhere, useDeparture } from "./change.js";
import { ClusterPage, Health, splitProblem } from "./cluster.js";
import { Dialog, html, Problem, Title, useState } from "./components.js";
import { useHash } from "./history.js";
import { render } from "./lib/preact.js";
import { TopicPage, TopicsPage } from "./topics.js";
import { RunPage, RunsPage } from "./workflows.js";

// The pages of a section are those for a URL without a type, with a type, and with a key too.
const sections = [
  { name: "cluster", label: "Cluster", pages: [ClusterPage] },
  { name: "actors", label: "Actors", pages: [TypesPage, KeysPage, ActorPage] },
  { name: "workflows", label: "Workflows", pages: [RunsPage, undefined, RunPage] },
  { name: "topics", label: "Topics", pages: [TopicsPage, TopicPage] },
];

const NoPage = () => html`<${Title} text="There is no such page" />`;

function parseRoute(hash) {
  const [path, query] = hash.slice("#/".length).split("?");
  // The key goes into the URLs of requests, so escape the delimiters that a crafted link may have.
  const [name, type = "", ...keyParts] = path.replace(/[\\#&;+]/g, encodeURIComponent).split("/");
  const encodedKey = keyParts.join("%2F");
  const section = sections.find(s => s.name === (name || "cluster"));
  const Page = section?.pages[encodedKey ? 2 : type ? 1 : 0] ?? NoPage;
  return { path, section, Page, type: decode(type), encodedKey, query: new URLSearchParams(query) };
}

function Console() {
  const { path, section, Page, ...route } = parseRoute(useHash());
  const { data: overview, error, isLate } = useLoad(get, "overview", last => last?.change ? 1000 : 2000);
  const departure = useDeparture(overview);
  const isCurrent = overview && !error;
  const needsAttention = isCurrent && Page !== ClusterPage && overview.health.level !== "good";
  return html`
    <header>
      <svg class="mark" viewBox="0 0 32 24" role="img" aria-label="Chainmail">
        <circle cx="11" cy="12" r="8" /><circle cx="21" cy="12" r="8" />
      </svg>
      <nav>${sections.map(s => html`<a href="#/${s.name}" aria-current=${s === section && "page"}>${s.label}</a>`)}</nav>
      <${Login} />
    </header>
    ${needsAttention && html`
      <a href="#/cluster" class="status" data-level=${overview.health.level}>${splitProblem(overview.health.text)[0]}</a>`}
    ${isCurrent && departure.isDeparting && html`<div id="departure"><${Departure} overview=${overview} /></div>`}
    <${Receipts} overview=${overview} />
    ${!overview && !error && html`<${Health} text="Connecting" />`}
    ${error && html`<${Outage} error=${error} overview=${overview} ...${departure} />`}
    ${overview && html`<main key=${path} class=${error && "stale"}>
      <${Page} ...${route} overview=${overview} isStale=${Boolean(error)} isLate=${isLate} isGone=${error && departure.isDeparting} />
      <${Footer} ...${overview} />
    </main>`}`;
}

/**
 * Outage tells why there is no current overview.
 * @param {{error: import("./api.js").Failure, overview?: object, isDeparting?: boolean, hasLeft?: boolean}} props
 * overview is the last one, if any; for the others, see useDeparture
 */
function Outage({ error, overview, isDeparting, hasLeft }) {
  if (error.status === 401) {
    // A word processor or a chat changes quotes, and adds characters that cannot be seen.
    const odd = getToken().match(/[^ -~]/u)?.[0].codePointAt().toString(16).toUpperCase().padStart(4, "0");
    const hint = odd ? `the token contains the character U+${odd}; copy it again as plain text` : "press Token and enter one";
    return html`<${Health} text=${getToken() ? "The token is not valid" : "A token is needed"} />
      <${Problem} id="problem" error=${{ message: error.message, hint }} />`;
  }
  if (!error.isUnreachable && !isDeparting) { // other errors than transient ones leave no overview
    const isForbidden = error.status === 403;
    return html`<${Health} level=${!isForbidden && "bad"} text=${isForbidden ? "You may not see this" : "The overview is unavailable"} />
      <${Problem} id="problem" error=${error} />`;
  }
  const id = overview?.status.member;
  let health = { level: "bad", text: `${id ? `Member ${id}` : location.host} does not answer` };
  if (hasLeft) {
    health = { level: "good", text: `Member ${id} has left, and may be switched off` };
  } else if (isDeparting) {
    health = {
      level: "warning",
      text: `Member ${id} stopped answering before it finished leaving`,
      next: `do not switch off or erase ${id} until the page of another member says that you may`,
    };
  }
  return html`
    <${Health} ...${health} />
    <p id="problem" class=${hasLeft ? "notice" : "problem"} data-level=${hasLeft && "good"} role="alert">
      <span>${!hasLeft && `${error.message} The page keeps trying. `}
      ${overview && html`What you see is out of date. <${Elsewhere} overview=${overview} />`}</span>
    </p>`;
}

function Login() {
  const [isOpen, setOpen] = useState(false);
  const submit = e => {
    setToken(e.target.token.value.trim());
    reload();
  };
  return html`
    <button id="access" class="quiet" onClick=${() => setOpen(true)}>Token</button>
    ${isOpen && html`<${Dialog} id="login" title="Token" action="Use" onSubmit=${submit} onClose=${() => setOpen(false)}>
      <p>This tab keeps the token until you close it. The console offers only the actions that the token allows.</p>
      <label>Token <input name="token" type="password" autocomplete="off" autofocus /></label>
    <//>`}`;
}

const Footer = ({ status }) => html`<footer>
  Member ${status.member}, placement ${status.version}, leader ${status.leader || "unknown"},
  ${` program ${status.program_version || "unknown"}.`}
</footer>`;

render(html`<${Console} />`, document.body);
