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

/**
 * useHash returns the fragment of the URL. It scrolls a new page to its top, and an earlier one to where it was.
 * A new query on the same page does not scroll.
 */
export function useHash() {
  const [entry, setEntry] = useState(currentEntry);
  useLayoutEffect(() => {
    const leave = () => {
      positions.set(entry.id, scrollY);
      setEntry({ ...currentEntry(), isSamePage: location.hash.split("?")[0] === entry.hash.split("?")[0] });
    };
    const top = positions.get(entry.id) ?? (entry.isSamePage ? undefined : 0);
    const restore = () => {
      scrollTo(0, top);
      if (!document.querySelector("[aria-busy]")) growth.disconnect();
    };
    const growth = new MutationObserver(restore);
    if (top) growth.observe(document.body, { childList: true, subtree: true });
    if (top !== undefined) restore();
    addEventListener("hashchange", leave);
    return () => { growth.disconnect(); removeEventListener("hashchange", leave); };
  }, [entry]);
  return entry.hash;
}

// A link to the current page changes no URL, so it would load nothing.
addEventListener("click", e => e.target.closest("a")?.href === location.href && reload());
