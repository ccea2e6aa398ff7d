// The browser's history: the current URL, and the scroll position of each entry.

import { reload } from "./api.js";
import { useLayoutEffect, useState } from "./components.js";

// The browser would restore a position before the page has its data, when it is still too short.
history.scrollRestoration = "manual";

/** @type {Map<number, number>} scrollY, by the ID of an entry */
const positions = new Map();

/** @returns {{id: number, hash: string}} */
function currentEntry() {
  if (!history.state) history.replaceState(Math.random(), "");
  return { id: history.state, hash: location.hash };
}

/** useHash returns the fragment of the URL. It scrolls a new page to its top, and an earlier one to where it was. */
export function useHash() {
  const [entry, setEntry] = useState(currentEntry);
  useLayoutEffect(() => {
    const leave = () => {
      positions.set(entry.id, scrollY);
      setEntry(currentEntry());
    };
    const top = positions.get(entry.id) ?? 0;
    const growth = new ResizeObserver(() => {
      scrollTo(0, top);
      if (!document.querySelector("[aria-busy]")) growth.disconnect();
    });
    scrollTo(0, top);
    if (top) growth.observe(document.body);
    addEventListener("hashchange", leave);
    return () => { growth.disconnect(); removeEventListener("hashchange", leave); };
  }, [entry]);
  return entry.hash;
}

// A link to the current page changes no URL, so it would load nothing.
addEventListener("click", e => e.target.closest("a")?.href === location.href && reload());
