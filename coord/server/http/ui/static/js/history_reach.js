// Says how far back the history reaches, and how to restore what is older.

import { h } from "/page/js/dom.js";
import { moment } from "/page/js/format.js";

export function historyReach(history) {
  if (!history) return "This server cannot tell how far back the history reaches.";
  const time = history.wall_ms ? [" (", exactly(history.wall_ms), ")"] : null;
  return h("span", {}, `The history reaches back to revision ${history.revision}`, time, ". ", fromBackup());
}

export function fromBackup() {
  return h("span", {}, "To restore older data from a backup, use ", h("code.nowrap", {}, "coord revert PATH --from FILE"), ".");
}

/** In a form that `coord revert --to` accepts. A time that is rounded down would be refused. */
function exactly(ms) {
  const iso = new Date(ms).toISOString();
  return h("time.nowrap", { datetime: iso, title: `${moment(ms)} local time` }, iso);
}
