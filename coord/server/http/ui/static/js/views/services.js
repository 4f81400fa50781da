// The view "Services and locks": finds the recipes, keeps them current and filters them.

import { readActions } from "/page/js/actions.js";
import { app } from "/page/js/app.js";
import { empty, panel } from "/page/js/controls.js";
import { debounced, h, keepFocus, replace, setText } from "/page/js/dom.js";
import { count } from "/page/js/format.js";
import { escaped, join } from "/page/js/paths.js";
import { Filter } from "/page/js/recipes/filter.js";
import { servicesPanel } from "/page/js/recipes/instances.js";
import { electionsPanel, locksPanel, sharedLocksPanel } from "/page/js/recipes/locks.js";
import { partitionersPanel } from "/page/js/recipes/partitioners.js";
import { focusRowButton, SHOWN_MAX } from "/page/js/recipes/parts.js";
import { queuesPanel } from "/page/js/recipes/queues.js";

/** Each recipe kind's title and panel, by endpoint name. */
const KINDS = {
  elections: ["Elections", electionsPanel],
  locks: ["Locks", locksPanel],
  "shared-locks": ["Semaphores and read-write locks", sharedLocksPanel],
  queues: ["Work queues", queuesPanel],
  partitioners: ["Partitioners", partitionersPanel],
  services: ["Services", servicesPanel],
};
const PAGE = 100;
const PAUSE_MS = 250;
const RETRY_MS = 2000;
/** The server's limit on the directories of one stream. */
const FOLLOWED_MAX = 200;

/**
 * Finding recipes requires a scan of the whole tree, so the view does not poll. After a scan, the
 * feed reports which of the recipes that were found have changed.
 */
export class ServicesView {
  constructor() {
    this.element = h("div.page", { role: "region", "aria-label": "Services and locks" });
    this.summary = h("span.muted", { role: "status" });
    this.again = h("button.small", { type: "button", onclick: () => this.scan() }, "Rescan");
    this.filter = new Filter("");
    const input = h("input", {
      type: "search",
      "aria-label": "Filter",
      placeholder: "Filter by path, name, tag or status",
      oninput: debounced(PAUSE_MS, () => this.setFilter(input.value)),
    });
    this.body = h("div.stack");
    replace(
      this.element,
      h("div.page-head.filtered", {}, h("h1", {}, "Services and locks"), this.summary, h("span.grow"), input, this.again),
      this.body,
      h("p.muted.small", {}, "Recipes, holders and members that you cannot read are left out."),
    );
    /** Kind → path → entry. */
    this.found = new Map(Object.keys(KINDS).map((kind) => [kind, new Map()]));
    /** Whether the last scan found every recipe. */
    this.isComplete = false;
    /** The errors of the last scan and update, if any. */
    this.scanProblem = this.renewProblem = null;
    this.followed = [];
    this.changed = new Set();
    this.expanded = new Set();
    /** By path, the page that each expanded partitioner shows. */
    this.pages = new Map();
    /** By path, the actions that the user may take on each service. */
    this.allowed = new Map();
    this.renewSoon = debounced(PAUSE_MS, () => this.renew());
    app.live.addEventListener("changes", ({ detail }) => this.onChanges(Object.keys(detail.dirs)));
    app.live.addEventListener("reset", () => this.onReset());
    app.addEventListener("login", () => this.isShown && this.scan());
  }

  get isShown() {
    return !this.visit.isOver;
  }

  async show(_target, visit) {
    if (visit !== this.visit) this.isRenewing = false;
    this.visit = visit;
    document.title = "Services and locks · coord";
    await this.scan();
  }

  async scan() {
    const visit = this.visit.begin("scan");
    this.again.disabled = true;
    this.isComplete = this.isOutdated = false;
    const ends = await Promise.allSettled(Object.keys(KINDS).map((kind) => this.scanKind(kind, visit)));
    this.isComplete = ends.every((it) => it.value);
    this.scanProblem = ends.find((it) => it.reason)?.reason;
    this.again.disabled = false;
    this.follow();
    this.draw();
    this.onChanges([]);
    if (this.isOutdated) this.onReset();
  }

  /** Scans for one kind of recipe, page by page. Returns whether it reached the end. */
  async scanKind(kind, visit) {
    const seen = [];
    const only = kind === "services" ? { partitioners: "false" } : {};
    let after;
    let passed = 0;
    do {
      const page = await visit.get(`/v1/${kind}`, { limit: PAGE, after, ...only });
      const services = page.services?.map((it) => it.path) ?? [];
      for (const [at, actions] of (await readActions(services, visit)).entries()) this.allowed.set(services[at], actions);
      for (const entry of page[kind.replace("-", "_")]) {
        seen.push(entry.path);
        this.found.get(kind).set(entry.path, entry);
        if (this.filter.passes(entry)) passed += 1;
      }
      after = page.more ? page.next : undefined;
      if (after !== undefined) setText(this.summary, "scanning the tree…");
      this.draw();
    } while (after !== undefined && passed < SHOWN_MAX);
    // An entry may have been updated or deleted since its page arrived.
    const entries = this.found.get(kind);
    this.found.set(kind, new Map(seen.filter((path) => entries.has(path)).map((path) => [path, entries.get(path)])));
    return after === undefined;
  }

  /** Rescans once any running scan ends, because restarting it on every reset might never finish. */
  onReset() {
    if (!this.isShown) return;
    if (this.again.disabled) this.isOutdated = true;
    else this.scan();
  }

  /** Applies a filter, and rescans unless all recipes are known and update live. */
  setFilter(text) {
    this.filter = new Filter(text);
    this.draw();
    if (this.isShown && !(this.isComplete && this.isFollowed(this.paths()))) this.scan();
  }

  paths() {
    return [...this.found.values()].flatMap((entries) => [...entries.keys()]);
  }

  shown(kind) {
    return [...this.found.get(kind).values()].filter((it) => this.filter.passes(it)).slice(0, SHOWN_MAX);
  }

  shownPaths() {
    return Object.keys(KINDS).flatMap((kind) => this.shown(kind).map((it) => it.path));
  }

  /**
   * The directories that report all changes of a recipe. Contenders and members are children of its
   * path, and items and owners change the stat of one of its children. A worker's new list of
   * partitions does neither.
   */
  directoriesOf(path) {
    return this.found.get("partitioners").has(path) ? [path, join(path, "members")] : [path];
  }

  isFollowed(paths) {
    return paths.flatMap((path) => this.directoriesOf(path)).every((it) => this.followed.includes(it));
  }

  /** Subscribes to the recipes' changes, displayed ones first. */
  follow() {
    if (!this.isShown) return;
    const directories = [...this.shownPaths(), ...this.paths()].flatMap((path) => this.directoriesOf(path));
    this.followed = app.live.follow([...new Set(directories)].slice(0, FOLLOWED_MAX));
  }

  onChanges(directories) {
    if (!this.isShown) return;
    for (const path of this.paths())
      if (this.directoriesOf(path).some((it) => directories.includes(it))) this.changed.add(path);
    if (this.changed.size) this.renewSoon();
  }

  /**
   * Reloads the changed recipes, one batch at a time, so that requests neither pile up nor overtake
   * each other.
   */
  async renew() {
    if (this.isRenewing) return;
    this.isRenewing = true;
    const paths = [...this.changed];
    this.changed.clear();
    const problems = await Promise.all(
      [...this.found].flatMap(([kind, entries]) =>
        paths.filter((path) => entries.has(path)).map((path) => this.renewOne(kind, path)),
      ),
    );
    this.renewProblem = problems.find(Boolean);
    this.draw();
    if (this.renewProblem) await this.visit.sleep(RETRY_MS);
    this.isRenewing = false;
    this.onChanges([]);
  }

  /** Reloads one entry. Returns the error if it needs a retry, because the feed reports changes only once. */
  async renewOne(kind, path) {
    try {
      const entry = await this.visit.get(`/v1/${kind}${escaped(path)}`);
      this.found.get(kind).set(path, entry);
    } catch (problem) {
      if (!problem.isMissing && problem.status !== 403) {
        this.changed.add(path);
        return problem;
      }
      this.found.get(kind).delete(path);
    }
    return null;
  }

  status() {
    if (this.scanProblem) return this.scanProblem.message;
    if (this.renewProblem) return `Some rows are out of date: ${this.renewProblem.message}`;
    if (this.isFollowed(this.shownPaths())) return "created with coord's recipes";
    const live = this.shownPaths().filter((path) => this.isFollowed([path]));
    return `Only the first ${count(live.length)} update live. Filter to follow others.`;
  }

  toggle(path) {
    if (!this.expanded.delete(path)) this.expanded.add(path);
    this.draw();
  }

  /** Shows a page of a partitioner, or only its first rows if `page` is null. */
  turn(path, page) {
    if (page === null) this.pages.delete(path);
    else this.pages.set(path, page);
    this.draw();
  }

  draw() {
    if (!this.again.disabled) setText(this.summary, this.status());
    const options = {
      filter: this.filter,
      expanded: this.expanded,
      allowed: this.allowed,
      toggle: (path) => this.toggle(path),
      pages: this.pages,
      turn: (path, page) => this.turn(path, page),
      // The effect of an action must show even if the feed has no room for its recipe.
      renew: (path) => this.onChanges([path]),
    };
    const panels = Object.entries(KINDS).map(([kind, [title, make]]) => {
      const entries = this.shown(kind);
      if (entries.length) return make(title, entries, options);
      const absence = this.again.disabled ? "none so far" : "none";
      return this.filter.isEmpty ? panel(title, null, h("span.muted.small", {}, absence)) : null;
    });
    // The focus must not pass to the button of another instance that has moved into the same place.
    const { key } = document.activeElement.dataset;
    keepFocus(this.body, () => replace(this.body, panels.some(Boolean) ? panels : empty("Nothing matches the filter.")));
    if (key) focusRowButton(key);
  }
}
