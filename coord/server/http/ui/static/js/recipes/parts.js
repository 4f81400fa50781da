// Helpers for the panels of "Services and locks".

import { panel } from "/page/js/controls.js";
import { h } from "/page/js/dom.js";
import { count, moment, pathElement, shownName } from "/page/js/format.js";
import { address } from "/page/js/paths.js";
import { bytesOf, look } from "/page/js/values/detect.js";
import { isGzip } from "/page/js/values/gzip.js";

export const SHOWN_MAX = 200;
const WORD_MAX = 60;

export function word(one) {
  const bytes = bytesOf({ value: one.value ?? "", encoding: one.encoding });
  if (!bytes.length) return null;
  const { text } = look(bytes);
  return text === null
    ? h("span.faint", {}, isGzip(bytes) ? "gzip" : "binary")
    : h("bdi", {}, shownName(text.length > WORD_MAX ? `${text.slice(0, WORD_MAX)}…` : text));
}

export const loading = () => h("p.empty", { "aria-busy": "true" }, "Loading…");

export const treeLink = (path) => h("a.link", { href: address("tree", path) }, pathElement(path));

export function tablePanel(title, headings, rows, shown) {
  const cells = headings.map(([text, cls]) => h(`th.${cls}`, { scope: "col" }, text));
  const body = h(
    "div.table-wrap",
    { tabindex: 0, role: "region", "aria-label": title },
    h("table.is-even", {}, h("thead", {}, h("tr", {}, cells)), h("tbody", {}, rows)),
  );
  return panel(
    title,
    [
      body,
      shown >= SHOWN_MAX
        ? h("p.empty.small", {}, `Showing the first ${count(shown)}. Filter to see others.`)
        : null,
    ],
    h("span.muted.small", {}, count(shown)),
  );
}

/** The rows of one recipe, given as [key, cells], beside a cell with `head` that spans them. */
export function groupRows(path, head, rows) {
  // The hidden cell keeps a row's second column from being styled as its first.
  const first = (at) => (at ? h("td", { hidden: true }) : h("td", { rowspan: rows.length }, head));
  return rows.map(([key, cells], at) =>
    h("tr", { "data-key": JSON.stringify([path, key]) }, first(at), cells),
  );
}

/** Greys out the rows of these recipes in a panel, and says when they were read. */
export function markNotLive(content, paths, readMs) {
  for (const row of content.querySelectorAll("tbody > tr")) {
    const { key } = row.dataset;
    if (!paths.has(key.startsWith("/") ? key : JSON.parse(key)[0])) continue;
    row.classList.add("is-stale");
    if (!row.firstChild.hidden)
      row.firstChild.append(h("div.small", {}, `not live, scanned at ${moment(readMs)}`));
  }
}

/** A button in a row. It captures the pointer, so a press ends on it even if the row moves meanwhile. */
export function rowButton(key, text, label, onclick, disabled = false) {
  const onpointerdown = ({ currentTarget, pointerId }) =>
    currentTarget.setPointerCapture(pointerId);
  return h(
    "button.small",
    { type: "button", "data-key": key, "aria-label": label, disabled, onclick, onpointerdown },
    text,
  );
}
