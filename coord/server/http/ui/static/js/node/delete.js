// The delete dialog, which lists the affected znodes before the user confirms.

import { app, toast } from "/page/js/app.js";
import { openDialog } from "/page/js/dialogs.js";
import { h, replace } from "/page/js/dom.js";
import { clientOf } from "/page/js/clients.js";
import { bytes as size, count, counted, namedText, pathElement, sessionName } from "/page/js/format.js";
import { isConflict, writeSeen } from "/page/js/node/seen.js";
import { escaped, join } from "/page/js/paths.js";

const NAMED = 50;
const RECURSIVE_MAX = 10_000;

/** `done()` is called after the node has gone. */
export function askDelete(node, done) {
  const { stat, path } = node;
  const hasChildren = stat.children > 0;
  const what = h("div", {}, h("p.muted", {}, "Counting znodes…"));
  const typed = h("input", {
    autocomplete: "off",
    spellcheck: "false",
    "aria-label": `Type ${path} to confirm`,
  });
  const confirm = hasChildren
    ? h(
        "div.field",
        {},
        h("label", {}, "Type the path to confirm ", h("span.mono.muted.name", {}, namedText(path))),
        typed,
      )
    : null;
  const { button, visit } = openDialog({
    title: `Delete ${namedText(path)}`,
    body: [what, confirm],
    action: hasChildren ? "Delete subtree" : "Delete",
    tone: "danger",
    entered: () => null, // A typed confirmation is not worth keeping.
    submit: async () => {
      if (hasChildren && typed.value !== path) throw new Error("The path does not match.");
      const deleted = hasChildren ? await deleteAll(path) : await deleteAlone(node);
      toast(`Deleted ${counted(deleted, "znode")}.`);
      done();
    },
  });
  describe(node, what, button, visit).catch((problem) => replace(what, h("p.bad", {}, problem.message)));
}

async function deleteAll(path) {
  const query = { recursive: true };
  return (await app.write("DELETE", `/v1/nodes${escaped(path)}`, { query })).deleted;
}

async function deleteAlone(node) {
  try {
    await writeSeen(node, { op: "delete" });
  } catch (error) {
    if (isConflict(error)) error.message = "Another client has changed the znode. Nothing was deleted.";
    throw error;
  }
  return 1;
}

async function describe({ path, stat }, what, button, visit) {
  if (!stat.children) {
    replace(what, goingAlone(path, stat));
    return;
  }
  const [{ count: below }, { children }] = await Promise.all([
    visit.get(`/v1/count${escaped(path)}`),
    visit.get(`/v1/children${escaped(path)}`, { level: "stale", limit: NAMED }),
  ]);
  const owned = children.filter((child) => child.stat?.owner_session).length;
  button.disabled = below + 1 > RECURSIVE_MAX;
  replace(
    what,
    h(
      "p",
      {},
      "This deletes ",
      h("b", {}, counted(below + 1, "znode")),
      ": this znode and its descendants, children first. The deletion is not atomic.",
    ),
    below + 1 > RECURSIVE_MAX
      ? h("p.bad", {}, `The limit is ${count(RECURSIVE_MAX)} znodes. Delete smaller subtrees first.`)
      : null,
    h(
      "ul.going",
      {},
      children.map(({ name, stat: childStat }) =>
        h(
          "li",
          {},
          pathElement(join(path, name)),
          childStat?.children
            ? h("span.muted", {}, ` and ${counted(childStat.children, "child", "children")}`)
            : null,
        ),
      ),
      stat.children > children.length
        ? h("li.muted", {}, `and ${count(stat.children - children.length)} more`)
        : null,
    ),
    owned
      ? h(
          "p.doubt",
          {},
          `${counted(owned, "of the listed children is", "of the listed children are")} ephemeral: owned by open sessions.`,
        )
      : null,
  );
}

function goingAlone(path, stat) {
  return [
    h(
      "p",
      {},
      "This deletes the znode ",
      pathElement(path),
      ` with its value of ${size(stat.bytes)}, if it is still at version ${stat.version}.`,
    ),
    stat.owner_session
      ? h(
          "p.doubt",
          {},
          `It is ephemeral: session ${sessionName(stat.owner_session)}`,
          clientOf(stat.owner_session),
          " is open and may depend on it, for example to hold a lock.",
        )
      : null,
    h("p.muted", {}, "While the history lasts, you can restore it from its parent's Deleted tab."),
  ];
}
