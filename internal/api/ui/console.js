// The frame of the console: navigation, the token, and the choice of a page by the URL.
//
// A URL is #/SECTION/TYPE/KEY?QUERY. As a fragment it works under any prefix.

import { ActorPage, KeysPage, TypesPage } from "./actors.js";
import { decode, get, setToken, useLoad } from "./api.js";
import { ClusterPage, Health } from "./cluster.js";
import { Dialog, html, Problem, Title, useLayoutEffect, useState } from "./components.js";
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

function useRoute() {
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => addEventListener("hashchange", () => { setHash(location.hash); scrollTo(0, 0); }), []);
  return parseRoute(hash);
}

function Console() {
  const { path, section, Page, ...route } = useRoute();
  const { data: overview, error, reload } = useLoad(get, "overview", last => last?.change ? 1000 : 2000);
  const isDenied = error?.status === 401 || error?.status === 403;
  const isShown = overview && !isDenied;
  const needsAttention = isShown && !error && Page !== ClusterPage && overview.health.level !== "good";
  return html`
    <header>
      <svg class="mark" viewBox="0 0 32 24" role="img" aria-label="Chainmail">
        <circle cx="11" cy="12" r="8" /><circle cx="21" cy="12" r="8" />
      </svg>
      <nav>${sections.map(s => html`<a href="#/${s.name}" aria-current=${s === section && "page"}>${s.label}</a>`)}</nav>
      <${Login} onLogin=${reload} />
    </header>
    ${needsAttention && html`<a href="#/cluster" class="status" data-level=${overview.health.level}>${overview.health.text}</a>`}
    ${!overview && !error && html`<${Health} text="Connecting" />`}
    ${error && html`
      <${Health} level=${!isDenied && "bad"} text=${isDenied ? "A token is needed" : "This member does not answer"} />
      <${Problem} id="problem" error=${problemOf(error, overview)} />`}
    ${isShown && html`<main key=${path} class=${error && "stale"}>
      <${Page} ...${route} overview=${overview} isStale=${Boolean(error)} reloadOverview=${reload} />
      <${Footer} ...${overview} />
    </main>`}`;
}

function problemOf(error, overview) {
  if (!error.status) return { message: otherConsoles(overview) };
  return error.status === 401 ? { message: error.message, hint: "enter one with the button Token" } : error;
}

function otherConsoles(overview) {
  const others = (overview?.members ?? []).filter(m => m.http && !m.down && m.id !== overview.status.member);
  const urls = others.slice(0, 3).map(m => `${location.protocol}//${m.http}/ui/`);
  return urls.length ? "The same page is at " + urls.join(" and ") : "Is it running?";
}

function Login({ onLogin }) {
  const [isOpen, setOpen] = useState(false);
  const submit = e => {
    setToken(e.target.token.value.trim());
    onLogin();
  };
  return html`
    <button id="access" class="quiet" onClick=${() => setOpen(true)}>Token</button>
    ${isOpen && html`<${Dialog} id="login" title="Token" action="Use" onSubmit=${submit} onClose=${() => setOpen(false)}>
      <p>It stays in this tab until you close it. With the right <em>read</em>, it can change nothing.</p>
      <label>Token <input name="token" type="password" autocomplete="off" /></label>
    <//>`}`;
}

const Footer = ({ status, right }) => html`<footer>
  Member ${status.member}, placement ${status.version}, leader ${status.leader || "unknown"},
  ${` program ${status.program_version || "unknown"}. You may ${right}.`}
</footer>`;

preact.render(html`<${Console} />`, document.body);
