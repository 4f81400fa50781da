// The dialog for restoring, copying or loading an export. It previews the changes and applies exactly
// those.

import { untilUnreadable } from "/page/js/actions.js";
import { addSentence } from "/page/js/api.js";
import { app, toast } from "/page/js/app.js";
import { problemBox } from "/page/js/controls.js";
import { field, openDialog } from "/page/js/dialogs.js";
import { debounced, h, replace } from "/page/js/dom.js";
import { count, counted, moment, namedPath, namedText } from "/page/js/format.js";
import { fromBackup } from "/page/js/history_reach.js";
import { icon } from "/page/js/icons.js";
import { allPaths, listed, NAMED_MAX } from "/page/js/lists.js";
import { signIn } from "/page/js/login.js";
import { changeList, summary } from "/page/js/node/restore_changes.js";
import { escaped, isInside } from "/page/js/paths.js";

/** Reading the history of a large subtree takes longer than other requests. */
export const PATIENCE_MS = 600_000;
const LISTED = 500;
/** The server's limit, which covers every change of a plan. */
const LISTED_MAX = 200_000;
const TYPING_MS = 400;
const RESTORING = { action: "Restore", done: "Restored", past: "restored", input: "history" };
const COPYING = { action: "Copy", done: "Copied to", past: "copied", input: "subtree" };
const LOADING = { action: "Load", done: "Loaded", past: "loaded", input: "file" };
const UNDOING = {
  action: "Undo",
  title: "Undo the changes to",
  done: "Undid the changes to",
  past: "undone",
  input: "history",
};
const KEEP_ACLS = "Keep the current ACLs; new znodes get their parent's";
const VALUE_ONLY = "Restore only the value, and keep the current ACL";
/** The options that each option turns off. */
const OPPOSITES = {
  keep_acls: ["restore_acls", "allow_open"],
  restore_acls: ["keep_acls"],
  allow_open: ["keep_acls"],
  delete: ["only_missing"],
  only_missing: ["delete"],
  recursive: ["keep_acls"],
};
/** Finds the arguments that the server offers when it refuses to open a znode. */
const CHOICES = /(?:\. Choose:|;) ((?:a revert to revision \d+ with )?allow_open writes .*)/;
/** An undo never recreates a znode more open than its parent has become, even with `allow_open`. */
const FORMER_ACL = "To get a deleted znode's former ACL, use Restore in the parent's Deleted tab.";
/** Finds the znode in the server's refusal to read or write it. */
const BLOCKING =
  /^(\/.*) has changed, and an ACL|^the ACL of (\/.*) does not allow|^cannot \w+ (?:the ACL of )?(\/.*): /;

export function restoreButton(text, label, target) {
  return h(
    "button.small",
    { type: "button", "aria-label": label, onclick: () => askRestore(target) },
    text,
  );
}

export function undoButton(target) {
  return h("button.small", { type: "button", onclick: () => askRestore(target) }, "Undo");
}

/**
 * `target` is { path, revision, recursive }, or { path, deletedAt } to undo a delete together with
 * the deletes of the descendants that led up to it. That recreates only what is missing, unless the
 * user chooses otherwise. With a `revision` as well, it undoes all deletes of children since then.
 * { path, revisions, recursive, exclude, allow_open } undoes those revisions, { path, source } copies a
 * subtree, and { path, file: { blob, name } } loads an export. With `keep_acls`, true or false, the user
 * can choose to restore only the value. `words` replaces the dialog's wording.
 */
export function askRestore(target) {
  if (app.isSignedIn) {
    new RestoreDialog(target);
    return;
  }
  signIn();
  document
    .querySelector("dialog[open]")
    .addEventListener("close", () => app.isSignedIn && askRestore(target));
}

class RestoreDialog {
  constructor({ path, deletedAt, file, words, ...given }) {
    const {
      source,
      revisions,
      exclude = [],
      revision = deletedAt && deletedAt - 1,
      recursive = false,
    } = given;
    this.path = path;
    this.url = `/v1/revert${escaped(path)}`;
    this.isUndelete = deletedAt !== undefined;
    const adds = this.isUndelete || source !== undefined;
    this.wanted = {
      ...given,
      revision,
      exclude,
      recursive: recursive || adds || Boolean(file),
      only_missing: adds,
    };
    this.file = file;
    this.wanted.deleted_until = deletedAt;
    this.words = words ?? (file ? LOADING : source ? COPYING : RESTORING);
    /** In an undo, `allow_open` has an effect only if the undone write asked for it. */
    this.mayOpen = revisions === undefined || Boolean(given.allow_open);
    /** The displayed preview's arguments and fingerprint, or null. */
    this.shown = null;
    /** The fingerprint of the difference that the user asked to see, or has confirmed since. */
    this.confirmed = null;
    this.isRestored = false;
    this.limit = LISTED;
    this.consent = h("span");
    this.view = h("div.restore", { "aria-live": "polite" });
    this.options = {
      only_missing: this.option(
        "Only create missing znodes; leave existing ones as they are",
        "only_missing",
      ),
      delete: this.option("Delete the znodes that the file lacks", "delete"),
      recursive: this.option("Include descendants", "recursive"),
      keep_acls: this.option("keep_acls" in given ? VALUE_ONLY : KEEP_ACLS, "keep_acls"),
      allow_open: this.option("Write the source's ACLs, even if that opens znodes", "allow_open"),
      restore_acls: this.option("Restore the ACLs that have become more open", "restore_acls"),
      skip_counters: this.option(
        "Do not advance sequence counters; sequential names can repeat",
        "skip_counters",
      ),
    };
    // The other options appear when a preview makes them relevant.
    const offered = {
      only_missing: revisions === undefined,
      delete: file,
      recursive,
      keep_acls: source || file || "keep_acls" in given,
      allow_open: given.allow_open,
    };
    for (const [name, label] of Object.entries(this.options)) label.hidden = !offered[name];
    this.exclusions = this.exclusionsField();
    const what = source ? `${namedPath(source)} to ` : file ? `${namedText(file.name)} at ` : "";
    const { dialog, button, close, visit, setReady, listen } = openDialog({
      title: `${this.words.title ?? this.words.action} ${what}${namedPath(path)}`,
      body: [this.view, h("div", {}, Object.values(this.options)), this.exclusions],
      note: this.consent,
      action: this.words.action,
      size: "wide",
      entered: () => null,
      submit: () => this.apply(),
    });
    Object.assign(this, { dialog, button, close, visit, setReady, hasFailed: false });
    // The preview shows values, which the new login may not read.
    listen("login", () => this.preview());
    listen("reload", () => this.hasFailed && this.preview());
    this.closed = new Promise((resolve) => dialog.addEventListener("close", resolve));
    this.closed.then(() => {
      if (this.isRestored) app.dispatchEvent(new CustomEvent("restored", { detail: path }));
    });
    /** Whether the start of the delete has yet to be found. */
    this.isSeeking = this.isUndelete;
    this.preview();
  }

  option(text, name) {
    const onchange = ({ target }) => this.choose({ [name]: target.checked });
    return h(
      "label.choice",
      {},
      h("input", { type: "checkbox", checked: this.wanted[name], onchange }),
      text,
    );
  }

  exclusionsField() {
    const previewSoon = debounced(TYPING_MS, () => this.preview());
    const oninput = () => {
      this.wanted.exclude = this.excluded.value.split("\n").filter((line) => line.trim());
      this.confirmed = null;
      this.discardPreview();
      previewSoon();
    };
    const { exclude } = this.wanted;
    this.excluded = h("textarea", {
      rows: 2,
      spellcheck: "false",
      autocapitalize: "off",
      value: exclude.join("\n"),
      oninput,
    });
    const paths = field(
      "Paths to leave out",
      this.excluded,
      "One full path on each line. Its descendants are left out too.",
    );
    return h(
      "details.exclusions",
      { open: exclude.length > 0 },
      h("summary", {}, "Leave znodes out"),
      paths,
    );
  }

  /** Returns, as a remedy, a button that leaves out those of `paths` that can be left out. */
  leaveOutButton(paths) {
    const { source, recursive, exclude } = this.wanted;
    const target = (path) =>
      source && isInside(path, source) && !isInside(path, this.path)
        ? this.path + path.slice(source.length)
        : path;
    const added = [...new Set(paths.map(target))].filter(
      (path) => path !== this.path && isInside(path, this.path) && !exclude.includes(path),
    );
    if (!recursive || !added.length) return null;
    const onclick = ({ target: button }) => {
      button.closest(".problem").hidden = true;
      this.wanted.exclude = [...this.wanted.exclude, ...added];
      this.excluded.value = this.wanted.exclude.join("\n");
      this.exclusions.open = true;
      this.confirmed = null;
      this.preview();
    };
    return h(
      "button.small",
      { type: "button", onclick },
      added.length > 1 ? "Leave them out" : "Leave it out",
    );
  }

  /** Changes some options, and previews again. */
  choose(flags) {
    for (const [name, isSet] of Object.entries(flags)) {
      this.wanted[name] = isSet;
      for (const other of (isSet && OPPOSITES[name]) || []) this.wanted[other] &&= false;
      this.options[name].hidden = false;
    }
    for (const [name, label] of Object.entries(this.options))
      label.control.checked = Boolean(this.wanted[name]);
    this.confirmed = null;
    this.preview();
  }

  /** With a file, the body is the file and the arguments go into the query. */
  send(wanted) {
    const { file, url } = this;
    if (!file) return app.write("POST", url, { body: wanted, patienceMs: PATIENCE_MS });
    return app.write("PUT", url, { query: wanted, body: file.blob, patienceMs: PATIENCE_MS });
  }

  discardPreview() {
    this.visit.cancel("preview");
    this.onDiscard?.();
    this.shown = null;
    this.hasFailed = false;
    this.setReady(false);
    replace(this.consent);
  }

  async preview() {
    this.discardPreview();
    const visit = this.visit.begin("preview");
    const wanted = { ...this.wanted };
    if (visit.isOver) return;
    this.exclusions.hidden = !wanted.recursive;
    this.draw(h("p.muted", { "aria-busy": "true" }, `Reading the ${this.words.input}…`));
    let plan;
    try {
      const query = { ...wanted, limit: this.limit };
      plan = await (this.file
        ? visit.wait(this.send({ ...query, dry_run: true }))
        : visit.get(this.url, query, { patienceMs: PATIENCE_MS }));
    } catch (problem) {
      this.drawFailure(problem);
      return;
    }
    const start = this.isSeeking && plan.before_deletes;
    this.isSeeking = false;
    if (start) {
      await this.goTo(start);
      return;
    }
    if (plan.operations) this.offer(plan, wanted);
    this.confirmed ??= plan.fingerprint;
    if (plan.slow_counters) this.options.skip_counters.hidden = false;
    if (plan.descendants_changed) this.options.recursive.hidden = false;
    if (plan.kept_acls.count && this.mayOpen) this.options.allow_open.hidden = false;
    this.button.textContent = this.words.action + (plan.locked_out.count ? " anyway" : "");
    const exposures = plan.exposures.map((exposure) => this.exposure(exposure));
    this.draw(
      summary(plan, { ...wanted, file: this.file }),
      keptAcls(plan),
      plan.kept_acls.count > 0 &&
        wanted.revisions &&
        (wanted.allow_open || !this.mayOpen) &&
        h("p.muted", {}, FORMER_ACL),
      exposures,
      openedValues(plan),
      this.warnings(plan),
      changeList(plan, () => this.showAll(plan)),
    );
    untilUnreadable(() => this.quoted(plan), visit).then(() => this.preview());
  }

  /** Previews again with every change, and continues where the short list of `plan` ended. */
  async showAll(plan) {
    this.limit = LISTED_MAX;
    this.confirmed ??= plan.fingerprint;
    await this.preview();
    const next = this.view.querySelector(".changes")?.children[plan.changes.length];
    next?.scrollIntoView({ block: "center" });
    next?.querySelector("summary")?.focus();
  }

  /**
   * Enables the button for a plan. The user must first tick a box if the plan opens a protected value,
   * or if it has taken the place of the plan that they saw, for example after a new login.
   */
  offer({ fingerprint, read_at, opened }, wanted) {
    this.shown = { ...wanted, fingerprint, read_at, confirm_open: opened.count > 0 };
    const isNew = this.confirmed !== null && this.confirmed !== fingerprint;
    this.setReady(!opened.count && !isNew);
    if (!opened.count && !isNew) return;
    const onchange = () => {
      if (box.checked) this.confirmed = fingerprint;
      this.setReady(box.checked);
    };
    const box = h("input", { type: "checkbox", onchange });
    const text = opened.count
      ? `Open ${counted(opened.count, "protected value")}`
      : "I have read the new difference";
    replace(this.consent, h("label.choice.consent", {}, box, text));
    if (isNew) box.focus();
  }

  /** The paths of the znodes whose present or past values a preview shows. */
  quoted({ changes }) {
    const { source } = this.wanted;
    const origin = (path) => (source ? source + path.slice(this.path.length) : path);
    const paths = changes.flatMap(({ path, current, target }) => [
      current?.value && path,
      target?.value && !this.file && origin(path),
    ]);
    return [...new Set(paths.filter(Boolean))];
  }

  drawFailure(problem) {
    this.hasFailed = true;
    if (problem.more?.cause === "sequence_counters") this.options.skip_counters.hidden = false;
    const blocking = BLOCKING.exec(problem.message)?.slice(1).find(Boolean);
    const said = problem.message;
    const choices = CHOICES.exec(said)?.[1] ?? "";
    const canOpen = this.mayOpen && choices.startsWith("allow_open");
    const offered = ["keep_acls", "recursive"].filter((name) => choices.includes(name));
    if (canOpen) offered.push("allow_open");
    for (const name of offered) this.options[name].hidden = false;
    problem.message = this.inOwnWords(said, offered.length > 0);
    if (choices && !canOpen) addSentence(problem, FORMER_ACL);
    // The dialog holds a copy of the file, so trying again would repeat a mistake in it.
    const isMistake =
      this.file &&
      problem.status === 400 &&
      problem.message === said &&
      !this.wanted.exclude.length;
    if (isMistake) addSentence(problem, "Correct the file, close this dialog, and load it again.");
    const box = problemBox(problem, isMistake || choices ? null : () => this.preview());
    const leaveOut = blocking && this.leaveOutButton([blocking]);
    if (leaveOut) box.append(leaveOut);
    this.draw(box);
  }

  /** The server's advice names the arguments of its API, which this dialog lacks or labels differently. */
  inOwnWords(message, hasOptions) {
    return message
      .replace(/(, or|\. To load all of it at .*,) give from_path .*/, "")
      .replace(CHOICES, hasOptions ? ". Choose an option below" : "")
      .replace("set skip_counters", 'select "Do not advance sequence counters"')
      .replace(/^exclude (?=\/)/, "The path to leave out ")
      .replace(". Keeping the present ACLs avoids this", (advice) =>
        this.options.keep_acls.hidden ? "" : advice,
      );
  }

  /** Shows a message about an ACL that would be too open, with a button if restoring it helps. */
  exposure({ warning, message, protect, paths }) {
    const text = [`${namedText(message)}.`, allPaths({ paths })];
    const onclick = () => this.choose(protect);
    const button =
      protect?.restore_acls && h("button.small", { type: "button", onclick }, "Restore the ACL");
    return warning
      ? h("div.problem.is-doubt", {}, icon("warning"), h("p", {}, text), button)
      : h("p.muted.wrap", {}, text, " ", button);
  }

  goTo(revision) {
    this.wanted.revision = revision;
    this.confirmed = null;
    return this.preview();
  }

  draw(...content) {
    replace(this.view, content);
    // Removing or disabling the focused button must not move the focus outside the dialog.
    const focused = document.activeElement;
    if (!this.dialog.contains(focused) || focused.disabled)
      this.dialog.querySelector("button").focus();
  }

  warnings(plan) {
    const earlier = () => this.goTo(plan.before_deletes);
    const further = () => this.goTo(plan.earlier_deletes.before);
    const warnings = [
      plan.locked_out.count && [
        `You will lack the read or admin permission on ${listed(plan.locked_out)}, so you may not be able to undo this.`,
        allPaths(plan.locked_out),
      ],
      plan.unmatched_exclusions.count && [
        `No znode matches the exclusion of ${listed(plan.unmatched_exclusions)}.`,
        allPaths(plan.unmatched_exclusions),
      ],
      this.wanted.source && plan.exists && existing(this.path, this.wanted),
      plan.has_roles &&
        plan.operations &&
        (this.wanted.source || this.file) &&
        `Roles belong to paths, so the roles that cover ${namedPath(this.path)} decide who has access there, together with the ACLs.`,
      !this.isUndelete &&
        plan.before_deletes && [
          "This revision is in the middle of a series of deletes, so some znodes would stay deleted. ",
          h(
            "button.small",
            { type: "button", onclick: earlier },
            "Go back to before the first delete",
          ),
        ],
      plan.earlier_deletes && [
        leftDeleted(plan.earlier_deletes, this.wanted),
        h("button.small", { type: "button", onclick: further }, "Include earlier deletes"),
      ],
      plan.revision > 0 &&
        plan.revision <= plan.floor && ["The history starts here. ", fromBackup()],
      plan.differing &&
        `${counted(plan.differing, "existing znode differs", "existing znodes differ")} and will not be changed.`,
      plan.not_exported &&
        `${counted(plan.not_exported, "znode is", "znodes are")} not in the file, and will not be deleted.`,
      plan.unknown_counters.count && [
        `Sequence numbers can be issued again below ${listed(plan.unknown_counters)}, because the last one is not known.`,
        allPaths(plan.unknown_counters),
      ],
      plan.jobs &&
        `This creates ${counted(plan.jobs, "queue item")}. Jobs that were already done would run again.`,
      !plan.atomic &&
        `This takes several transactions (${count(plan.operations)} operations), so it is not atomic: ` +
          "clients will see intermediate states, and it can stop halfway.",
      plan.slow_counters &&
        "Advancing the sequence counters takes long, and can displace the history needed to undo this.",
    ];
    return warnings.filter(Boolean).map((warning) => h("p.doubt", {}, warning));
  }

  async apply() {
    if (!this.shown) throw new Error("There is no difference to apply.");
    this.draw(
      h("p.muted", { "aria-busy": "true" }, "Writing… Closing this dialog does not stop it."),
    );
    const body = this.shown;
    this.discardPreview();
    let undo, kept_acls;
    try {
      ({ undo, kept_acls } = await this.send(body));
    } catch (problem) {
      this.confirmed = body.fingerprint;
      const previewed = this.preview();
      // A server that has not answered may not answer the preview either. A preview never settles
      // once it is discarded, and the failure must still be reported.
      const discarded = new Promise((resolve) => (this.onDiscard = resolve));
      if (!problem.isUnknown) await Promise.race([previewed, discarded, this.closed]);
      throw this.explained(problem);
    }
    this.isRestored = true;
    const kept = kept_acls.count ? ` Kept the stricter ACL of ${listed(kept_acls)}.` : "";
    toast(
      `${this.words.done} ${namedPath(this.path)}.${kept}`,
      undo && undoButton({ ...undo, words: UNDOING }),
    );
  }

  explained(problem) {
    const { undo, changed } = problem.more ?? {};
    // Without a new difference, a browser or proxy may have repeated a request that succeeded.
    if (problem.code === "compare" && this.shown) {
      const what = changed?.count ? `changed ${listed(changed, Infinity)}` : "made a change";
      problem.message = `Another client has ${what}, so nothing was ${this.words.past}. Review the new difference.`;
      problem.remedy = this.leaveOutButton(changed?.paths ?? []);
    }
    if (problem.isUnknown || (undo && this.hasFailed))
      addSentence(problem, "Once the difference can be read again, it shows what is left to do.");
    else if (undo) addSentence(problem, "The difference now shows what is left to do.");
    if (undo) {
      const onclick = () => {
        this.close();
        askRestore({ ...undo, words: UNDOING });
      };
      problem.remedy = [h("button.small", { type: "button", onclick }, "Undo the applied part")];
    }
    return problem;
  }
}

function keptAcls({ kept_acls }) {
  if (!kept_acls.count) return null;
  return h(
    "p.wrap",
    {},
    `The source would open ${listed(kept_acls)}, so the stricter ACL is kept.`,
    allPaths(kept_acls),
  );
}

/** An exposure's message names only the first few znodes. */
function openedValues({ opened, exposures }) {
  const named = exposures.flatMap(({ paths }) => paths.slice(0, NAMED_MAX));
  if (opened.paths.every((path) => named.includes(path))) return null;
  return h("p.doubt.wrap", {}, `This opens the values of ${listed(opened)}.`, allPaths(opened));
}

function existing(path, { only_missing }) {
  const effect = only_missing
    ? "is merged into it, and adds only the missing znodes"
    : "replaces it and its descendants";
  return `${namedPath(path)} already exists. The copy ${effect}.`;
}

function leftDeleted({ count: number, wall_ms }, { only_missing, deleted_until }) {
  const which = number
    ? counted(number, "other znode was", "other znodes were")
    : "An unknown number of znodes were";
  const revert = only_missing
    ? "recreates every missing znode as it was at"
    : "returns the whole subtree to";
  const effect = deleted_until ? "undoes the deletes since" : revert;
  return `${which} deleted earlier, and would stay deleted. Going further back ${effect} ${moment(wall_ms)}. `;
}
