// The dialog that lists the running jobs of a work queue, and gives one up.

import { readActions, untilUnreadable } from "/page/js/actions.js";
import { app, toast } from "/page/js/app.js";
import { shortened } from "/page/js/clients.js";
import { empty, problemBox, sessionLink, table } from "/page/js/controls.js";
import { openDialog } from "/page/js/dialogs.js";
import { h, patch, setText } from "/page/js/dom.js";
import { count, counted, namedText, when } from "/page/js/format.js";
import { signIn } from "/page/js/login.js";
import { address, escaped, join } from "/page/js/paths.js";
import { loading, rowButton } from "/page/js/recipes/parts.js";

const HEADINGS = [
  ["Job", "nowrap"],
  ["Attempt"],
  ["Worker", "wrap"],
  ["Session"],
  ["Started", "nowrap"],
  [h("span.visually-hidden", {}, "Action"), "nowrap"],
];

/** Shows the oldest jobs first. It does not update live, so rows stay put while the user chooses. */
export class RunningJobs {
  constructor(path, onClose) {
    this.path = path;
    this.url = `/v1/running-jobs${escaped(path)}`;
    this.tally = h("span", { role: "status" });
    // A link leads to another view, which the dialog would cover.
    const onclick = ({ target }) => target.closest("a") && this.dialog.close();
    this.list = h("div.letters", { onclick }, loading());
    const { dialog, visit, listen } = openDialog({
      title: `Running jobs of ${namedText(path)}`,
      body: this.list,
      note: this.tally,
      size: "wide",
    });
    dialog.addEventListener("close", onClose);
    listen("login", () => {
      patch(this.list, loading());
      this.load();
    });
    Object.assign(this, { dialog, visit });
  }

  async load() {
    const visit = this.visit.begin("page");
    const readMs = Date.now();
    const [claims, items] = ["claims", "items"].map((name) => join(this.path, name));
    try {
      const actions = await readActions([claims, items], visit);
      const mayGiveUp = app.isSignedIn && actions.every((it) => it.includes("delete_children"));
      const page = await visit.get(this.url);
      this.draw(page, mayGiveUp, readMs);
      untilUnreadable(() => [claims], visit).then(() => this.load());
    } catch (problem) {
      setText(this.tally, "");
      patch(
        this.list,
        problemBox(problem, () => this.load()),
      );
    }
    if (!this.list.contains(document.activeElement)) this.list.querySelector("button").focus();
  }

  draw({ jobs, count: total }, mayGiveUp, readMs) {
    const shown = total > jobs.length ? `The oldest ${count(jobs.length)} of ` : "";
    setText(this.tally, shown + counted(total, "running job"));
    const rows = jobs.map((job) => {
      const { name, id, attempt, token, session, client, since_ms } = job;
      const href = address("tree", join(this.path, `items/${name}`));
      return {
        key: `${name} ${token}`,
        cells: [
          id ? h("a.link.mono", { href }, id) : h("span.mono", {}, name),
          attempt === null ? h("span.faint", {}, "unknown") : count(attempt),
          client ? h("bdi", {}, shortened(client)) : h("span.faint", {}, "unnamed"),
          sessionLink(session),
          when(since_ms),
          mayGiveUp &&
            id &&
            rowButton("give up", "Give up", `Give up ${id}`, () => this.confirm(job)),
        ],
      };
    });
    patch(
      this.list,
      h(
        "div.page-head",
        {},
        !app.isSignedIn &&
          h(
            "button.small",
            { type: "button", onclick: () => signIn() },
            "Sign in to give up a job",
          ),
        h("span.grow"),
        h("span.muted.small", { "data-key": "age" }, "Listed at ", when(readMs)),
        rowButton("Reload", "Reload", null, () => this.load()),
      ),
      rows.length
        ? table("Running jobs", HEADINGS, rows)
        : empty("No running jobs that you may read."),
    );
  }

  confirm({ name, id, token }) {
    const submit = async () => {
      try {
        await app.write("POST", this.url, { body: { name, token } });
        toast(`Job ${id} is now a dead letter.`);
      } catch (problem) {
        if (problem.isUnknown) problem.message += " It is safe to try again.";
        if (!problem.isMissing) throw problem;
        toast(`That attempt of job ${id} had already ended.`);
      }
    };
    const { dialog } = openDialog({
      title: `Give up job ${id}`,
      body: h(
        "p",
        {},
        "The job becomes a dead letter, which you can requeue or discard. Its handler is told to stop. " +
          "A handler that is blocked keeps running until it returns or you restart its worker.",
      ),
      action: "Give up",
      tone: "danger",
      submit,
    });
    dialog.addEventListener("close", () => this.load());
  }
}
