// Shortens long lists of paths. A list to which the user consents can be shown in full.

import { h } from "/page/js/dom.js";
import { count, namedPath } from "/page/js/format.js";

/** The number of paths that a sentence names. The server's messages name as many. */
export const NAMED_MAX = 3;

/** Names the first `paths` of `count` znodes. */
export function listed({ count: total, paths }, most = NAMED_MAX) {
  const shown = paths.slice(0, most).map(namedPath);
  return (
    shown.join(", ") + (total > shown.length ? ` and ${count(total - shown.length)} more` : "")
  );
}

export function showAllButton(total, onclick) {
  return h("button.small", { type: "button", onclick }, `Show all ${count(total)}`);
}

/** Returns a button that turns into a list of all `paths`, or null if a sentence names them all. */
export function allPaths({ paths }) {
  if (paths.length <= NAMED_MAX) return null;
  const button = showAllButton(paths.length, () => {
    const rows = paths.map((path) => h("li.name.mono", {}, namedPath(path)));
    const list = h("ul.going", { tabindex: 0, "aria-label": "All paths" }, rows);
    button.replaceWith(list);
    list.focus();
  });
  return [" ", button];
}
