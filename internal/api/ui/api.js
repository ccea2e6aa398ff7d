// Requests to the HTTP API, and the URLs of keys.

const { useEffect, useState } = preactHooks;

const tokenItem = "chainmail-token"; // in the session's storage, which ends with the tab
const timeoutMs = 15000;

export const setToken = token => sessionStorage.setItem(tokenItem, token);

// The API is beside the console, under whatever prefix.
async function request(path, options = {}) {
  const token = sessionStorage.getItem(tokenItem);
  const headers = { ...options.headers, ...token && { Authorization: "Bearer " + token } };
  const response = await fetch("../v1/" + path, { ...options, headers, signal: AbortSignal.timeout(timeoutMs) });
  if (response.ok) return response;
  throw errorOf(await response.json().catch(() => ({})), response.status);
}

function errorOf(problem, status) {
  const error = new Error(problem.detail ?? `The server answered ${status}`);
  return Object.assign(error, { status, code: problem.code, hint: problem.hint });
}

// parseExact keeps the digits of integers that a Number would round. Those become JSON.rawJSON
// objects: display them, but do not compute with them.
const parseExact = text => JSON.parse(text, (_, value, context) =>
  Number.isInteger(value) && !Number.isSafeInteger(value) && context ? JSON.rawJSON(context.source) : value);

export const get = async path => (await request(path)).json();

// getExact is for answers with the application's values.
export const getExact = async path => parseExact(await (await request(path)).text());

export const post = async (path, body, headers) =>
  parseExact(await (await request(path, { method: "POST", body, headers })).text());

// newIdempotencyHeader is for writes, because browsers may repeat a request after a lost connection.
export const newIdempotencyHeader = () => ({ "Idempotency-Key": crypto.getRandomValues(new Uint32Array(4)).join("-") });

// getEvents returns the first events of a stream of server-sent events. EventSource cannot send a token.
export async function getEvents(path, limit) {
  const reader = (await request(path)).body.pipeThrough(new TextDecoderStream()).getReader();
  const events = [];
  for (let incomplete = ""; events.length < limit;) {
    const { value, done } = await reader.read();
    if (done) break;
    const blocks = (incomplete + value).split("\n\n");
    incomplete = blocks.pop();
    for (const block of blocks) {
      const field = name => block.split("\n").find(line => line.startsWith(name))?.slice(name.length);
      if (field("event: ") === "problem") throw errorOf(JSON.parse(field("data: ")));
      if (field("data: ") && !field("event: ")) events.push(parseExact(field("data: ")));
    }
  }
  reader.cancel();
  return events.slice(0, limit);
}

// useLoad returns { data, error, reload } for load(path). After each answer, intervalOf(data) may
// return the milliseconds until the next request. After an error, data stays as it was.
export function useLoad(load, path, intervalOf = () => 0) {
  const [result, setResult] = useState({});
  const [reloads, setReloads] = useState(0);
  useEffect(() => {
    let timer, isObsolete = false;
    const poll = async () => {
      const next = await load(path).then(data => ({ data, error: undefined }), error => ({ error }));
      if (isObsolete) return;
      setResult(last => ({ ...last.path === path && last, ...next, path }));
      const interval = intervalOf(next.data);
      // A hidden tab gets no animation frames, so it sends no requests.
      if (interval) timer = setTimeout(() => requestAnimationFrame(poll), interval);
    };
    poll();
    return () => { isObsolete = true; clearTimeout(timer); };
  }, [path, reloads]);
  return { ...result.path === path && result, reload: () => setReloads(n => n + 1) };
}

// A key may be any bytes, which a string cannot hold. So pages keep it percent-encoded.
export function encodeKey({ key, key_base64 }) {
  if (!key_base64) return encodeURIComponent(key);
  return Array.from(atob(key_base64), c => "%" + c.charCodeAt().toString(16).padStart(2, "0")).join("");
}

// decode undoes percent-encoding. Unlike decodeURIComponent, it does not fail on invalid UTF-8.
export const decode = encoded => new URLSearchParams("x=" + encoded).get("x");

// showKey returns a percent-encoded key as text. It quotes one whose characters are not all visible.
export function showKey(encoded) {
  try {
    const key = decodeURIComponent(encoded);
    return /^$|^\s|\s$|\s\s|\p{C}/u.test(key) ? JSON.stringify(key) : key;
  } catch {
    return encoded + " (not UTF-8)";
  }
}

// keyPath returns TYPE/KEY or TYPE/KEY/METHOD for a path of the API.
export function keyPath(type, encodedKey, ...method) {
  const parts = [encodeURIComponent(type), encodedKey, ...method.map(encodeURIComponent)];
  const hasDotSegment = parts.some(part => /^\.\.?$/.test(decode(part))); // see byKey in keys.go
  return parts.join(hasDotSegment ? "%2F" : "/");
}
