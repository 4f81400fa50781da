// The panel of work queues, and the dialog that requeues or discards their dead letters.

import { readActions, untilUnreadable } from "/page/js/actions.js";
import { app, toast } from "/page/js/app.js";
import { badge, empty, problemBox, table } from "/page/js/controls.js";
import { openDialog } from "/page/js/dialogs.js";
import { h, patch, setText } from "/page/js/dom.js";
import { count, counted, namedText, when } from "/page/js/format.js";
import { signIn } from "/page/js/login.js";
import { address, escaped, join } from "/page/js/paths.js";
import { loading, treeLink, rowButton, tablePanel, word } from "/page/js/recipes/parts.js";
import { RunningJobs } from "/page/js/recipes/running_jobs.js";

const LETTERS_A_PAGE = 100;

export function queuesPanel(title, entries, { renew }) {
  const figure = (number) => (number === null ? h("span.faint", {}, "no access") : count(number));
  const rows = entries.map(({ path, depth, claimed, dead }) => {
    const opener = (text, Dialog) =>
      rowButton(
        `${text} ${path}`,
        text,
        `Review the ${text.toLowerCase()} of ${namedText(path)}`,
        () => new Dialog(path, () => renew(path)).load(),
      );
    return h(
      "tr",
      { "data-key": path },
      h("td", {}, treeLink(path)),
      h("td", {}, figure(depth)),
      h("td", {}, figure(claimed)),
      h("td", {}, dead ? badge(count(dead), "bad") : figure(dead)),
      h(
        "td",
        {},
        h(
          "div.row-buttons",
          {},
          // On a busy queue, a button that depended on the number would come and go.
          claimed === null ? null : opener("Running jobs", RunningJobs),
          dead ? opener("Dead letters", Letters) : null,
        ),
      ),
    );
  });
  const headings = [
    ["Path", "w-25"],
    ["Depth", "w-15"],
    ["In progress", "w-15"],
    ["Dead letters", "w-rest"],
    ["Actions", "w-25"],
  ];
  return tablePanel(title, headings, rows, entries.length);
}

/** Shows one page of letters at a time. It does not update live, so rows stay put while the user chooses. */
class Letters {
  constructor(path, onClose) {
    this.path = path;
    this.url = `/v1/dead-letters${escaped(path)}`;
    /** The page on display: the server's response, the name after which it starts, and when it was read. */
    this.page = { letters: [] };
    /** The names of the selected letters, on all pages. */
    this.chosen = new Set();
    this.tally = h("span", { role: "status" });
    this.list = h("div.letters", {}, loading());
    const options = {
      title: `Dead letters of ${namedText(path)}`,
      body: [
        h(
          "p.muted",
          {},
          "A requeued letter becomes a new item, which starts again at its first attempt.",
        ),
        this.list,
      ],
      note: this.tally,
      action: "Requeue",
      size: "wide",
      submit: () => this.requeue(),
    };
    const { dialog, visit, button, listen } = openDialog(options);
    dialog.addEventListener("close", onClose);
    listen("login", () => {
      patch(this.list, loading());
      this.load(this.page.after);
    });
    Object.assign(this, { dialog, visit, button });
    this.discardButton = h(
      "button",
      { type: "button", onclick: () => this.confirmDiscard() },
      "Discard…",
    );
    button.before(this.discardButton);
    button.hidden = this.discardButton.hidden = true;
  }

  async load(after) {
    const visit = this.visit.begin("page");
    const isTurn = after !== this.page.after;
    const readMs = Date.now();
    try {
      const [dead, items] = await readActions(
        [join(this.path, "dead"), join(this.path, "items")],
        visit,
      );
      this.maySelect = app.isSignedIn && dead.includes("delete_children");
      this.discardButton.hidden = !this.maySelect;
      this.button.hidden = !this.maySelect || !items.includes("create_children");
      this.page = {
        ...(await visit.get(this.url, { limit: LETTERS_A_PAGE, after })),
        after,
        readMs,
      };
      if (this.maySelect) this.deselectUnlisted();
      this.draw();
      untilUnreadable(() => this.page.letters.map(({ name }) => this.pathOf(name)), visit).then(
        () => this.load(after),
      );
    } catch (problem) {
      this.page = { letters: [], after };
      patch(
        this.list,
        problemBox(problem, () => this.load(after)),
      );
    }
    if (!isTurn && this.list.contains(document.activeElement)) return;
    (this.list.querySelector("input, button") ?? this.dialog.querySelector("button")).focus();
  }

  /** Deselects the letters that have left this page, because they have no checkbox any more. */
  deselectUnlisted() {
    const { letters, next, after = "" } = this.page;
    const listed = new Set(letters.map(({ name }) => name));
    for (const name of this.chosen)
      if (name > after && (!next || name <= next) && !listed.has(name)) this.chosen.delete(name);
  }

  /** A checkbox that selects the letters with these names. */
  box(names, label) {
    const onchange = ({ target }) => {
      for (const name of names) this.chosen[target.checked ? "add" : "delete"](name);
      this.draw();
    };
    return h("input", {
      type: "checkbox",
      "aria-label": label,
      checked: names.every((it) => this.chosen.has(it)),
      onchange,
    });
  }

  draw() {
    const { letters, next, after, readMs } = this.page;
    const elsewhere = this.chosen.size - letters.filter(({ name }) => this.chosen.has(name)).length;
    const where = elsewhere ? `, ${count(elsewhere)} of them on other pages` : "";
    setText(this.tally, this.chosen.size ? `${count(this.chosen.size)} selected${where}` : "");
    this.discardButton.disabled = !this.chosen.size;
    const all = this.box(letters.map(({ name }) => name));
    const rows = letters.map((letter) => ({
      key: letter.name,
      cells: [
        this.maySelect && this.box([letter.name], `Select ${letter.id}`),
        this.link(letter),
        word(letter) ?? h("span.faint", {}, "empty"),
        count(letter.attempts),
        when(letter.time_ms),
      ],
    }));
    const headings = [
      [h("span.visually-hidden", {}, "Select")],
      ["Item", "nowrap"],
      ["Value", "wrap"],
      ["Attempts"],
      ["Failed"],
    ];
    const turn = (text, to) =>
      h("button.small", { type: "button", "data-key": text, onclick: () => this.load(to) }, text);
    patch(
      this.list,
      h(
        "div.page-head",
        {},
        rows.length && this.maySelect
          ? h("label.choice", {}, all, `Select all ${count(rows.length)} shown`)
          : null,
        !app.isSignedIn &&
          h(
            "button.small",
            { type: "button", onclick: () => signIn() },
            "Sign in to requeue or discard",
          ),
        h("span.grow"),
        h("span.muted.small", { "data-key": "age" }, "Listed at ", when(readMs)),
        turn("Reload", after),
        after ? turn("First page") : null,
        next ? turn("Next page", next) : null,
      ),
      rows.length
        ? table("Dead letters", headings, rows)
        : empty("No dead letters that you may read."),
    );
  }

  pathOf(name) {
    return join(this.path, `dead/${name}`);
  }

  /** Links to the letter's znode. */
  link({ name, id }) {
    const href = address("tree", this.pathOf(name));
    return h("a.link.mono", { href, onclick: () => this.dialog.close() }, id);
  }

  async requeue() {
    if (!this.chosen.size) throw new Error("Select the letters to requeue.");
    await this.removeChosen(this.dialog, "Requeued", (name) =>
      app.write("POST", this.url, { body: { name } }),
    );
  }

  confirmDiscard() {
    const { dialog } = openDialog({
      title: `Discard ${counted(this.chosen.size, "dead letter")}`,
      body: h(
        "p",
        {},
        `This deletes the selected letters of ${namedText(this.path)}. Their jobs will not run again.`,
      ),
      note: this.tally.textContent,
      action: "Discard",
      tone: "danger",
      submit: () =>
        this.removeChosen(dialog, "Discarded", (name) =>
          app.write("DELETE", this.url, { query: { name } }),
        ),
    });
    dialog.addEventListener("close", () => this.load(this.page.after));
  }

  /** Calls `remove` for each selected letter until `dialog` closes. After an error, the rest stay selected. */
  async removeChosen(dialog, done, remove) {
    let [removed, gone] = [0, 0];
    try {
      for (const name of [...this.chosen].sort()) {
        if (!dialog.open) break;
        try {
          await remove(name);
          removed += 1;
        } catch (problem) {
          if (problem.isUnknown) {
            problem.message += ` A letter that is still listed can safely be ${done.toLowerCase()} again.`;
            this.load(this.page.after);
          }
          if (!problem.isMissing) throw problem;
          gone += 1;
        }
        this.chosen.delete(name);
        this.page.letters = this.page.letters.filter((it) => it.name !== name);
        this.draw();
      }
    } finally {
      if (removed) toast(`${done} ${counted(removed, "dead letter")}.`);
      if (gone)
        toast(`${counted(gone, "letter was", "letters were")} already requeued or discarded.`);
    }
  }
}
