// Writing to the very node that was seen. Versions begin anew with each node of a path, so a write
// names the revision that created it as well.

import { app } from "/page/js/app.js";

const CONFLICTS = new Set(["compare", "bad-version"]);

/** `operation` is a set or delete without its path and version. Returns what it answers. */
export async function writeSeen({ path, stat }, operation) {
  const operations = [
    { op: "compare", path, field: "created_revision", operand: stat.created_revision },
    { ...operation, path, version: stat.version },
  ];
  const { results } = await app.write("POST", "/v1/transactions", { body: { operations } });
  return results[1];
}

/** Whether the write was refused because the node is no longer what was seen. */
export function isConflict(problem) {
  return (problem.more?.results ?? []).some(({ code }) => CONFLICTS.has(code));
}
