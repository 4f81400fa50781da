// The delete dialog. It counts and lists the affected znodes, and deletes no others.

import { addSentence, Problem } from "/page/js/api.js";
import { app, toast } from "/page/js/app.js";
import { openDialog } from "/page/js/dialogs.js";
import { h, replace } from "/page/js/dom.js";
import { clientOf } from "/page/js/clients.js";
import { problemBox } from "/page/js/controls.js";
import {
  bytes as size,
  count,
  counted,
  namedPath,
  pathElement,
  sessionName,
  shownPath,
} from "/page/js/format.js";
import { allPaths, listed as named, showAllButton } from "/page/js/lists.js";
import { undoButton } from "/page/js/node/restore.js";
import { isConflict, writeAllSeen } from "/page/js/node/seen.js";
import { escaped, join, parentOf } from "/page/js/paths.js";
import { Visit } from "/page/js/visit.js";

const NAMED = 50;
const PAGE_MAX = 1000;
const PROTECTED_MAX = 20;
const RECURSIVE_MAX = 10_000;
const LEAVES_AT_ONCE = 100;
const COUNTED_AT_ONCE = 4;
const PATIENCE = { patienceMs: 60_000 };
const NOT_ATOMIC = "The deletion is not atomic.";

const hasChildren = (node) => node.count > 1;
const isRestorable = (node) =>
  !node.stat.owner_session && ![...node.protected.paths, ...node.skipped.paths].includes(node.path);
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const routeOf = ({ path }) => `/v1/deletable${escaped(path)}`;

/**
 * `nodes` is one znode, or several with the same parent. `done()` is called once they are deleted and
 * the dialog closes.
 */
export function askDelete(nodes, done) {
  new DeleteDialog(nodes, done);
}

class DeleteDialog {
  constructor(nodes, done) {
    this.isOne = nodes.length === 1;
    const path = this.isOne ? nodes[0].path : parentOf(nodes[0].path);
    this.deletion = new Deletion(path, nodes);
    this.what = h("div.deletion", { "aria-live": "polite" });
    this.typed = h("input", {
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      autofocus: true,
      "aria-label": `Type ${namedPath(path)} to confirm`,
    });
    const request = `Type the ${this.isOne ? "path" : "parent's path"} to confirm `;
    this.confirm = h(
      "div.field",
      {},
      h("label", {}, request, h("span.mono.muted.name", {}, shownPath(path))),
      this.typed,
    );
    const isRecursive = nodes.some(({ stat }) => stat.children);
    this.confirm.hidden = !isRecursive;
    this.opened = openDialog({
      title: this.isOne
        ? `Delete ${namedPath(path)}`
        : `Delete ${count(nodes.length)} children of ${namedPath(path)}`,
      body: [this.what, this.confirm],
      action: this.actionText,
      tone: "danger",
      entered: () => null, // A typed confirmation is not worth keeping.
      submit: async () => {
        await this.submit();
        closed.then(done);
      },
    });
    const closed = new Promise((resolve) => this.opened.dialog.addEventListener("close", resolve));
    closed.then(() => this.deletion.report());
    this.hasFailed = false;
    this.listsAll = false;
    this.opened.listen("login", () => {
      this.typed.value = ""; // The new list needs its own confirmation.
      this.survey();
    });
    this.opened.listen("reload", () => this.hasFailed && this.survey());
    this.survey();
  }

  get actionText() {
    return this.isOne && !this.confirm.hidden ? "Delete subtree" : "Delete";
  }

  async submit() {
    if (!this.confirm.hidden && this.typed.value !== this.deletion.path) {
      const hint = / (\/|$)|\/ /.test(this.deletion.path) ? " Type a space for U+0020." : "";
      throw new Error(`The path does not match.${hint}`);
    }
    try {
      await this.deletion.run();
    } catch (error) {
      if (isRefusal(error)) this.typed.value = ""; // The new list needs its own confirmation.
      if (error.isUnknown)
        addSentence(
          error,
          "Once the znodes can be counted again, what is left to delete is shown above.",
        );
      this.survey();
      throw error;
    }
  }

  /** Counts and shows the znodes that are left to delete. */
  async survey() {
    const { deletion, what, opened } = this;
    const visit = opened.visit.begin("survey");
    this.hasFailed = false;
    opened.setReady(false);
    replace(what, h("p.muted", { "aria-busy": "true" }, "Counting znodes…"));
    let nodes;
    try {
      nodes = await countAll(deletion.left, visit);
      replace(what, await this.describe(nodes, visit));
    } catch (problem) {
      this.hasFailed = true;
      replace(
        what,
        problemBox(problem, () => this.survey()),
      );
      return;
    }
    deletion.left = nodes;
    this.confirm.hidden = !nodes.some(hasChildren);
    opened.button.textContent = this.actionText;
    opened.setReady(nodes.length > 0 && sum(nodes.map((node) => node.count)) <= RECURSIVE_MAX);
    if (!opened.dialog.contains(document.activeElement))
      opened.dialog.querySelector("button").focus();
  }

  async describe(nodes, visit) {
    if (!nodes.length)
      return h(
        "p",
        {},
        this.isOne
          ? [pathElement(this.deletion.path), " no longer exists."]
          : "The selected children no longer exist.",
      );
    const [{ path, stat }] = nodes;
    const total = sum(nodes.map((node) => node.count));
    if (!this.isOne) {
      const which =
        total > nodes.length
          ? "the selected children and their descendants"
          : "the selected children";
      const isAtomic = total === nodes.length && total <= LEAVES_AT_ONCE;
      return [
        going(total, `${which}. ${isAtomic ? "" : NOT_ATOMIC}`, nodes, nodes.length),
        restorable(nodes),
      ];
    }
    if (total === 1) return [goingAlone(path, stat), restorable(nodes)];
    const url = `/v1/children${escaped(path)}`;
    const page = await visit.get(url, { limit: NAMED });
    for (let last = page; this.listsAll && last.more;) {
      last = await visit.get(url, { after: last.next, limit: PAGE_MAX });
      page.children.push(...last.children);
    }
    const showAll = async () => {
      this.listsAll = true;
      await this.survey();
      this.what.querySelector(".going")?.children[NAMED]?.scrollIntoView({ block: "center" });
    };
    const listed = page.children.map((child) => ({
      path: join(path, child.name),
      stat: child.stat,
    }));
    return [
      going(
        total,
        `this znode and its descendants, children first. ${NOT_ATOMIC}`,
        listed,
        page.stat.children,
        showAll,
      ),
      restorable(nodes),
    ];
  }
}

/** Returns the `stat`, `count`, `fingerprint`, `protected` and `skipped` of each znode that still exists. */
async function countAll(nodes, visit) {
  const countOne = (node) =>
    visit.get(routeOf(node), {}, PATIENCE).catch((problem) => {
      if (!problem.isMissing) throw problem;
    });
  const found = [];
  for (let at = 0; at < nodes.length; at += COUNTED_AT_ONCE)
    found.push(...(await Promise.all(nodes.slice(at, at + COUNTED_AT_ONCE).map(countOne))));
  return found.filter(Boolean);
}

/** Whether a delete failed because the znodes are no longer as they were shown. */
function isRefusal(problem) {
  return isConflict(problem) || hasGrown(problem);
}

function hasGrown({ code, more }) {
  return (
    code === "compare" || Boolean(more?.results?.some((result) => result.code === "not-empty"))
  );
}

/** Deletes counted znodes in steps. */
class Deletion {
  constructor(path, nodes) {
    this.path = path;
    /** The znodes that have yet to be deleted, as `countAll` returns them. */
    this.left = nodes;
    this.deleted = 0;
    /** The deletion goes on if its dialog is closed, so it does not use the dialog's visit. */
    this.visit = new Visit();
    /** This deletion's revisions. Undo reverts only these, not other clients' deletes. */
    this.revisions = [];
    /** The znodes that Undo has to leave out. */
    this.protected = new Set();
    /** Whether the user could restore any of the znodes. */
    this.canUndo = false;
    this.running = Promise.resolve();
  }

  run() {
    const which = this.left.length > 1 ? "one of the znodes" : "the znode";
    this.running = this.steps().catch((error) => {
      if (error.more?.deleted) this.record([], error.more);
      if (isConflict(error)) error.message = `Another client has changed ${which}.`;
      if (hasGrown(error))
        error.message = "Another client has changed an ACL, or which znodes there are.";
      if (this.deleted)
        addSentence(
          error,
          `${counted(this.deleted, "znode was", "znodes were")} deleted before that.`,
        );
      else if (isRefusal(error)) addSentence(error, "Nothing was deleted.");
      if (isRefusal(error)) addSentence(error, "Review the present state above.");
      throw error;
    });
    return this.running;
  }

  /** The leaves go first, because their deletes depend on their versions and so are the likeliest to fail. */
  async steps() {
    const [subtrees, leaves] = [
      this.left.filter(hasChildren),
      this.left.filter((node) => !hasChildren(node)),
    ];
    for (const path of gathered(this.left, "protected").paths.slice(0, PROTECTED_MAX))
      if (path !== this.path) this.protected.add(path);
    this.canUndo ||= this.left.some(isRestorable);
    // A transaction cannot compare ACL versions.
    const counts = new Map(leaves.map((node) => [node.path, node]));
    for (const { path, stat } of await countAll(leaves, this.visit))
      if (stat.acl_version !== counts.get(path).stat.acl_version)
        throw new Problem("", 412, "compare");
    // Each delete checks its own subtree, but by then others would be gone.
    if (this.left.length > 1)
      for (const node of subtrees)
        await this.visit.get(routeOf(node), { fingerprint: node.fingerprint }, PATIENCE);
    while (leaves.length) {
      const batch = leaves.splice(0, LEAVES_AT_ONCE);
      const { revision } = await writeAllSeen(batch, { op: "delete" });
      this.record(batch, { revisions: revision, deleted: batch.length });
    }
    for (const node of subtrees) {
      const query = { recursive: true, fingerprint: node.fingerprint };
      this.record(
        [node],
        await app.write("DELETE", `/v1/nodes${escaped(node.path)}`, { query, ...PATIENCE }),
      );
    }
  }

  record(finished, { revisions, deleted }) {
    const gone = new Set(finished.map(({ path }) => path));
    this.left = this.left.filter(({ path }) => !gone.has(path));
    this.revisions.push(revisions);
    this.deleted += deleted;
  }

  async report() {
    await this.running.catch(() => {});
    if (!this.deleted) return;
    const undo = {
      path: this.path,
      revisions: this.revisions.join(),
      recursive: true,
      exclude: [...this.protected],
    };
    toast(`Deleted ${counted(this.deleted, "znode")}.`, this.canUndo ? undoButton(undo) : null);
  }
}

/** Joins the `protected` or the `skipped` znodes of several counts. */
function gathered(nodes, kind) {
  const paths = nodes.flatMap((node) => node[kind].paths);
  return { count: sum(nodes.map((node) => node[kind].count)), paths };
}

function restorable(nodes) {
  const [found, skipped] = [gathered(nodes, "protected"), gathered(nodes, "skipped")];
  const which =
    found.count || skipped.count
      ? "the others, except for ephemeral znodes"
      : "all but ephemeral znodes";
  return [
    found.count > 0 &&
      h(
        "p.doubt.wrap",
        {},
        `You will not be able to restore ${named(found)}, or anything below, because you lack the permissions to read or recreate it.`,
        allPaths(found),
      ),
    skipped.count > 0 &&
      h(
        "p.doubt.wrap",
        {},
        "You will not be able to restore ",
        named(skipped),
        ", or anything below, because a restore skips locks, elections and containers of ephemeral znodes.",
        allPaths(skipped),
      ),
    nodes.some(isRestorable) &&
      h("p.muted", {}, `While the history lasts, the parent's Deleted tab can restore ${which}.`),
  ];
}

/** `listed` are the first of `length` siblings. */
function going(total, which, listed, length, showAll) {
  const owned = listed.filter(({ stat }) => stat?.owner_session).length;
  const item = ({ path, stat }) =>
    h(
      "li",
      {},
      pathElement(path),
      stat?.children
        ? h("span.muted", {}, ` and ${counted(stat.children, "child", "children")}`)
        : null,
    );
  return [
    h("p", {}, "This deletes ", h("b", {}, counted(total, "znode")), `: ${which}`),
    total > RECURSIVE_MAX &&
      h("p.bad", {}, `The limit is ${count(RECURSIVE_MAX)} znodes. Delete smaller subtrees first.`),
    h(
      "ul.going",
      { tabindex: 0, "aria-label": "To be deleted" },
      listed.map(item),
      length > listed.length &&
        h(
          "li.muted",
          {},
          `and ${count(length - listed.length)} more `,
          showAllButton(length, showAll),
        ),
    ),
    owned > 0 &&
      h(
        "p.doubt",
        {},
        `${counted(owned, "of the listed children is", "of the listed children are")} ephemeral: owned by open sessions.`,
      ),
  ];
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
  ];
}
