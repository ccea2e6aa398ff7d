// Numbers, times and lists as text.

export const number = (x, digits = 3) => new Intl.NumberFormat("en", { maximumSignificantDigits: digits }).format(x);
export const short = x => new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format(x);
export const bytes = x => short(x).replace("B", "G") + "B"; // short writes a billion as B
export const percent = x => x && x < .01 ? "< 1 %" : Math.round(100 * x) + " %";
export const count = (n, one, many) => `${n.toLocaleString("en")} ${n === 1 ? one : many}`;
export const sum = (list, measure) => list.reduce((total, x) => total + measure(x), 0);
export const truncate = (text, n = 200) => text.length > n ? text.slice(0, n) + "…" : text;

// few shortens a list of texts to n, and says how many it has left out.
export const few = (texts, n = 3) => texts.length > n + 1 ? [...texts.slice(0, n), `and ${texts.length - n} more`] : texts;

/**
 * adaptAdvice points to the page's own controls where a member's advice names a command.
 * @param {string | undefined} advice
 * @param {boolean} mayChange the viewer has the buttons that change the members
 */
export function adaptAdvice(advice, mayChange) {
  const text = advice?.replace("cluster actors show TYPE KEY", "open a key under Slow keys");
  if (!mayChange) return text;
  return text?.replace("cluster change resume", "press Resume").replace(/cluster change (apply|plan)[^;]*/, "$& (or press Change)");
}

export function duration(ns) {
  const units = [["d", 864e11], ["h", 36e11], ["min", 6e10], ["s", 1e9], ["ms", 1e6]];
  const [unit, size] = units.find(([, size]) => ns >= size) ?? ["µs", 1e3];
  return number(ns / size, 2) + " " + unit;
}

// elapsed takes two times in the format of the API.
export function elapsed(from, to) {
  const ms = Date.parse(to) - Date.parse(from);
  return ms < 1 ? "< 1 ms" : duration(ms * 1e6);
}
