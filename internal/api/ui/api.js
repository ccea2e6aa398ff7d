// Requests to the HTTP API, and the URLs of keys.

import { useEffect, useState } from "./lib/hooks.js";

const tokenItem = "chainmail-token"; // in the session's storage, which ends with the tab
const timeoutMs = 15000;
const lateMs = 3000; // a healthy member answers sooner
const retryMs = 2000; // after a read has failed for a reason that may pass
const watchSeconds = 10; // of a blocking query; less than timeoutMs
const allowedRefreshMs = 10000; // the token file may change at any time

/**
 * @typedef {object} Failure What a request throws.
 * @property {string} message
 * @property {string} [hint] what to do next
 * @property {number} [status] of the HTTP response
 * @property {string} [code] of the member's problem
 * @property {boolean} [isUnreachable] no member has answered
 * @property {boolean} [isUnknown] if the request was a write, it may have taken effect
 * @property {boolean} [isExpired] the actor has forgotten the outcome
 * @property {boolean} [isTransient] the same request may succeed later
 */

export const getToken = () => sessionStorage.getItem(tokenItem) ?? "";
export const setToken = token => sessionStorage.setItem(tokenItem, token);

/**
 * asHeader returns the UTF-8 bytes of a text. fetch would refuse other characters than Latin-1, and control characters.
 * @param {string} text
 */
const asHeader = text => String.fromCharCode(...new TextEncoder().encode(text.replace(/\p{Cc}/gu, encodeURIComponent)));

/**
 * request sends a request to the API, which is beside the console under whatever prefix. It throws a Failure.
 * @template T
 * @param {string} path below /v1/
 * @param {(response: Response) => Promise<T>} read
 * @param {RequestInit} [options]
 * @returns {Promise<T>}
 */
async function request(path, read, options = {}) {
  const token = asHeader(getToken()); // for the second header, see knowsToken in hosts.go
  const headers = { ...options.headers, ...token && { Authorization: "Bearer " + token, "Chainmail-Token-End": token.slice(-8) } };
  try {
    const response = await fetch("../v1/" + path, { ...options, headers, signal: AbortSignal.timeout(timeoutMs) });
    if (response.ok) return await read(response);
    throw failureOf({ ...await response.json().catch(() => ({})), status: response.status });
  } catch (error) {
    if (error.status) throw error;
    // The connection has failed, or the body is cut off, or it is a page such as the login of a proxy.
    throw unreachable(error.name === "TimeoutError" ? `The request timed out after ${timeoutMs / 1000} s.` : "The request got no answer.");
  }
}

/** @type {(message: string, status?: number) => Failure} */
const unreachable = (message, status) => ({ message, status, isUnreachable: true, isUnknown: true, isTransient: true });

/**
 * failureOf converts the body of an error response. Only a member sends a problem. A proxy's 502, 503 or
 * 504 does not tell whether it has passed the request on.
 * @param {object} problem as in problem.go, or only a status
 * @returns {Failure}
 */
function failureOf({ status, type, code, detail, hint, unknown_outcome, expired }) {
  const isTransient = status === 429 || status >= 500;
  if (String(type).startsWith("urn:chainmail:")) {
    return { message: detail, hint, status, code, isTransient, isExpired: expired, isUnknown: unknown_outcome || code === "internal" };
  }
  if (status >= 500) return unreachable(`A proxy answered with status ${status} instead of the member.`, status);
  return { message: `A proxy or the application refused the request with status ${status}.`, status, isTransient };
}

// parseExact keeps the digits of integers that a Number would round. Those become JSON.rawJSON
// objects: display them, but do not compute with them.
const parseExact = text => JSON.parse(text, (_, value, context) =>
  Number.isInteger(value) && !Number.isSafeInteger(value) && context ? JSON.rawJSON(context.source) : value);

const readExact = async response => parseExact(await response.text());

export const get = path => request(path, response => response.json());

// getExact is for answers with the application's values.
export const getExact = path => request(path, readExact);

// post is for queries. Writes go through an action; see actions.js.
export const post = (path, body, headers) => request(path, readExact, { method: "POST", body, headers });

// getEvents returns the first events of a stream of server-sent events. EventSource cannot send a token.
export const getEvents = (path, limit) => request(path, response => readEvents(response, limit));

async function readEvents(response, limit) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  const events = [];
  for (let incomplete = ""; events.length < limit;) {
    const { value, done } = await reader.read();
    if (done) break;
    const blocks = (incomplete + value).split("\n\n");
    incomplete = blocks.pop();
    for (const block of blocks) {
      const field = name => block.split("\n").find(line => line.startsWith(name))?.slice(name.length);
      if (field("event: ") === "problem") throw failureOf(JSON.parse(field("data: ")));
      if (field("data: ") && !field("event: ")) events.push(parseExact(field("data: ")));
    }
  }
  reader.cancel();
  return events.slice(0, limit);
}

const reloaders = new Set(); // has a function for each useLoad on the page

/** reload makes all parts of the page load their data again. */
export function reload() {
  for (const reloadPart of reloaders) reloadPart();
}

// useLoad returns { data, error } for load(path). After each answer, intervalOf(data) may return the
// milliseconds until the next request. A transient error is retried, and keeps the last data.
// Until a new path has an answer, previous has the data of the old one. isLate is set while an answer is overdue.
export function useLoad(load, path, intervalOf = () => 0) {
  const [result, setResult] = useState({});
  const [reloads, setReloads] = useState(0);
  useEffect(() => {
    let timer, isObsolete = false;
    const reloadPart = () => setReloads(n => n + 1);
    const poll = async () => {
      if (isObsolete) return;
      timer = setTimeout(() => setResult(last => ({ ...last, isLate: true })), lateMs);
      const { data, error } = await load(path).then(data => ({ data }), error => ({ error }));
      clearTimeout(timer);
      if (isObsolete) return;
      setResult(last => ({ path, error, data: error?.isTransient && last.path === path ? last.data : data }));
      const interval = error?.isTransient ? retryMs : intervalOf(data);
      // A hidden tab gets no animation frames, so it sends no requests.
      if (interval) timer = setTimeout(() => requestAnimationFrame(poll), interval);
    };
    reloaders.add(reloadPart);
    poll();
    return () => { isObsolete = true; clearTimeout(timer); reloaders.delete(reloadPart); };
  }, [path, reloads]);
  return result.path === path ? result : { previous: result.data };
}

/**
 * useWatch returns the latest answer of a blocking query, which is kept after an error. Unlike useLoad,
 * it gets a state that the member has for only a moment.
 * @param {string | undefined} path undefined: nothing is asked
 * @param {(data: object) => boolean} isUrgent whether to go on in a hidden tab, since each takes one of a few connections
 */
export function useWatch(path, isUrgent) {
  const [latest, setLatest] = useState();
  useEffect(() => {
    let isObsolete = false;
    const read = async response => ({ data: await response.json(), index: Number(response.headers.get("X-Cluster-Index")) });
    const watch = async () => {
      for (let last = { index: 0 }; !isObsolete;) {
        const began = Date.now();
        const answer = await request(`${path}?index=${last.index}&wait=${watchSeconds}s`, read).catch(() => last);
        if (!isObsolete) setLatest(answer.data);
        // A member that is stopping answers at once.
        if (answer.index === last.index && Date.now() - began < retryMs) await new Promise(wake => setTimeout(wake, retryMs));
        last = answer;
        if (document.hidden && !(last.data && isUrgent(last.data))) await new Promise(requestAnimationFrame);
      }
    };
    if (path) watch();
    return () => { isObsolete = true; };
  }, [path]);
  return latest;
}

/**
 * @typedef {{method: string, reads: boolean, private: boolean, takes: string}} Method
 * @typedef {{change_members: boolean, methods: Method[]}} Allowed
 */

/**
 * useAllowed asks the member what the viewer may do with the cluster, and with a key if there is one.
 * @returns {{data?: Allowed, error?: Failure}}
 */
export const useAllowed = (type = "", encodedKey = "") =>
  useLoad(get, `allowed?type=${encodeURIComponent(type)}&key=${encodedKey}`, () => allowedRefreshMs);

// A key may be any bytes, which a string cannot hold. So pages keep it percent-encoded.
export function encodeKey({ key, key_base64 }) {
  if (!key_base64) return encodeURIComponent(key);
  return Array.from(atob(key_base64), c => "%" + c.charCodeAt().toString(16).padStart(2, "0")).join("");
}

// decode undoes percent-encoding. Unlike decodeURIComponent, it does not fail on invalid UTF-8.
export const decode = encoded => new URLSearchParams("x=" + encoded).get("x");

// invisible matches the characters that look like nothing, or like a blank without being one.
const invisible = /(?! )[\p{C}\p{Z}]/gu;

// showKey returns a percent-encoded key as text. It quotes one whose characters are not all visible.
export function showKey(encoded) {
  try {
    const key = decodeURIComponent(encoded);
    if (!/^$|^[ "]| $| {2}/.test(key) && key.search(invisible) < 0) return key;
    return JSON.stringify(key).replace(invisible, c => `\\u{${c.codePointAt().toString(16)}}`);
  } catch {
    return encoded + " (not UTF-8)";
  }
}

/**
 * unquote undoes the quoting of showKey or of JSON, so that a search can contain any character. It keeps other texts.
 * @param {string} text
 */
export function unquote(text) {
  const unescapeCode = (match, hex) => hex ? String.fromCodePoint(Number.parseInt(hex, 16)) : match;
  try {
    return text.startsWith('"') ? JSON.parse(text.replace(/\\\\|\\u\{(\w+)\}/g, unescapeCode)).toWellFormed() : text;
  } catch {
    return text;
  }
}

/**
 * keyPath returns TYPE?key=KEY or TYPE/METHOD?key=KEY for a URL of the API. In the path, a browser or a
 * proxy would resolve the dots and merge the slashes of a key, and so address another one.
 * @type {(type: string, encodedKey: string, ...method: string[]) => string}
 */
export const keyPath = (type, encodedKey, ...method) => `${[type, ...method].map(encodeURIComponent).join("/")}?key=${encodedKey}`;
