// The view "Services and locks": finds the recipes, keeps them current and filters them.

import { readActions } from "/page/js/actions.js";
import { app } from "/page/js/app.js";
import { empty, panel, problemBox, staleBox } from "/page/js/controls.js";
import { debounced, h, patch, replace, setText } from "/page/js/dom.js";
import { age, count, counted, when } from "/page/js/format.js";
import { ranked } from "/page/js/matching.js";
import { escaped, join, ROOT } from "/page/js/paths.js";
import { Filter, unlisted } from "/page/js/recipes/filter.js";
import { servicesPanel } from "/page/js/recipes/instances.js";
import { electionsPanel, locksPanel, sharedLocksPanel } from "/page/js/recipes/locks.js";
import { partitionersPanel } from "/page/js/recipes/partitioners.js";
import { markNotLive, SHOWN_MAX, treeLink } from "/page/js/recipes/parts.js";
import { queuesPanel } from "/page/js/recipes/queues.js";
import { recalled, remember } from "/page/js/view_state.js";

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
const RESCAN_MS = 5000;
/** The server's limit on the directories of one stream. */
const FOLLOWED_MAX = 200;
const GAPS_SHOWN = 5;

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
    const filterSoon = debounced(PAUSE_MS, () => this.setFilter(this.input.value));
    this.input = h("input", {
      type: "search",
      "aria-label": "Filter",
      placeholder: "Filter by path, name, tag or status",
      oninput: () => {
        this.remember();
        filterSoon();
      },
    });
    this.scanned = h("span.muted.small");
    this.body = h("div.stack");
    replace(
      this.element,
      h(
        "div.page-head.filtered",
        {},
        h("h1", {}, "Services and locks"),
        this.summary,
        this.scanned,
        h("span.grow"),
        this.input,
        this.again,
      ),
      this.body,
      h(
        "p.muted.small",
        {},
        "Rescan to find recipes that were created since the last scan. Recipes, holders and members that you cannot read are left out.",
      ),
    );
    /** The paths of the expanded services, and the keys of the expanded queues of waiters. */
    this.expanded = new Set();
    /** By path, the page that each expanded partitioner shows. */
    this.pages = new Map();
    this.renewSoon = debounced(PAUSE_MS, () => this.renew());
    app.live.addEventListener("changes", ({ detail }) => this.onChanges(Object.keys(detail.dirs)));
    app.live.addEventListener("access", ({ detail }) => this.onChanges(Object.keys(detail)));
    app.live.addEventListener("state", () => this.isShown && this.draw());
    app.live.addEventListener("open", () => this.onFeedOpen());
    app.addEventListener("reload", () => this.reload());
  }

  get isShown() {
    return !this.visit.isOver;
  }

  async show(_target, visit) {
    document.title = "Services and locks · coord";
    this.input.value = recalled("services", ROOT).filter ?? this.input.value;
    this.useFilter(this.input.value);
    this.remember();
    if (visit !== this.visit) {
      this.visit = visit;
      this.forget();
    }
    await this.scan();
  }

  remember() {
    remember("services", ROOT, { filter: this.input.value });
  }

  /** The query that gets every waiter and member while a filter has to search them. */
  get extent() {
    return this.filter.isEmpty ? {} : { all: true };
  }

  /** Drops the data of an earlier visit, which may be long out of date. */
  forget() {
    /** Kind → path → entry. A recipe that has become unreadable or was deleted is null, and is still followed. */
    this.found = new Map(Object.keys(KINDS).map((kind) => [kind, new Map()]));
    /** By kind, when its last successful scan began, and the error of a later one. */
    this.scannedMs = new Map();
    this.problems = new Map();
    /** By path, the actions that the user may take on each service. */
    this.allowed = new Map();
    /** Whether the last scan found every recipe. */
    this.isComplete = false;
    this.isScanning = this.isRenewing = false;
    this.renewProblem = null;
    /** When the last reload that followed a successful one began. */
    this.renewedMs = 0;
    this.changed = new Set();
    this.followed = [];
    /** The paths of the recipes for which the feed has no room. */
    this.unfollowed = new Set();
    /** By kind, the paths that were updated while a scan waited for its latest page. */
    this.updated = {};
    /** The directories that the feed is about to follow, and its position before they were read. */
    this.joining = { directories: [] };
    this.draw();
  }

  async scan() {
    const visit = this.visit.begin("scan");
    const { token } = app.live;
    this.isScanning = true;
    this.isComplete = this.isOutdated = false;
    this.draw();
    const ends = await Promise.all(
      Object.keys(KINDS).map((kind) =>
        this.scanKind(kind, visit).catch((problem) => {
          this.problems.set(kind, problem);
          if ([401, 403].includes(problem.status)) this.found.get(kind).clear();
          this.draw();
        }),
      ),
    );
    this.isComplete = ends.every(Boolean);
    this.isScanning = false;
    this.follow(token);
    this.draw();
    this.onChanges([]);
    if (this.isOutdated) this.scan();
    else if (this.problems.size) visit.sleep(RESCAN_MS).then(() => this.scan());
  }

  /** Scans for one kind of recipe, page by page. Returns whether it reached the end. */
  async scanKind(kind, visit) {
    const seen = [];
    const only = kind === "services" ? { partitioners: "false" } : {};
    const began = Date.now();
    let after;
    do {
      const updated = (this.updated[kind] = new Set());
      const page = await visit.get(`/v1/${kind}`, { limit: PAGE, after, ...only, ...this.extent });
      const services = page.services?.map((it) => it.path) ?? [];
      for (const [at, actions] of (await readActions(services, visit)).entries())
        this.allowed.set(services[at], actions);
      for (const entry of page[kind.replace("-", "_")]) {
        seen.push(entry.path);
        // An update that arrived meanwhile may be newer than this page.
        if (updated.has(entry.path)) this.changed.add(entry.path);
        this.found.get(kind).set(entry.path, { ...entry, kind });
      }
      after = page.more ? page.next : undefined;
      this.draw();
      // The closest match of a filter can be on any page.
    } while (after !== undefined && (!this.filter.isEmpty || seen.length < SHOWN_MAX));
    // An entry may have been updated or deleted since its page arrived.
    const entries = this.found.get(kind);
    this.found.set(
      kind,
      new Map(seen.filter((path) => entries.has(path)).map((path) => [path, entries.get(path)])),
    );
    this.problems.delete(kind);
    this.scannedMs.set(kind, began);
    return after === undefined;
  }

  /** Rescans once any running scan ends, because restarting it every time might never finish. */
  reload() {
    if (!this.isShown) return;
    if (this.isScanning) this.isOutdated = true;
    else this.scan();
  }

  /** Replaces the filter. With other words, each expanded partitioner returns to its first page. */
  useFilter(text) {
    const before = this.filter.words.join(" ");
    this.filter = new Filter(text);
    if (this.filter.words.join(" ") !== before)
      for (const path of this.pages.keys()) this.pages.set(path, 0);
  }

  /** Applies a filter, and rescans unless all recipes are known in full and update live. */
  setFilter(text) {
    this.useFilter(text);
    this.draw();
    if (this.isShown && (!this.isComplete || this.unfollowed.size || this.entries().some(unlisted)))
      this.scan();
  }

  entries() {
    return [...this.found.values()].flatMap((entries) => [...entries.values()]).filter(Boolean);
  }

  paths() {
    return [...this.found.values()].flatMap((entries) => [...entries.keys()]);
  }

  shown(kind) {
    return ranked([...this.found.get(kind).values()].filter(Boolean), (it) =>
      this.filter.ofEntry(it),
    ).slice(0, SHOWN_MAX);
  }

  /** The first row of every panel, then the second, and so on, so that a long panel cannot take the whole feed. */
  shownPaths() {
    const rows = Object.keys(KINDS).flatMap((kind) =>
      this.shown(kind).map(({ path }, at) => ({ path, at })),
    );
    return rows.sort((a, b) => a.at - b.at).map(({ path }) => path);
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
    return paths
      .flatMap((path) => this.directoriesOf(path))
      .every((it) => this.followed.includes(it));
  }

  /** Subscribes to the recipes' changes, displayed ones first. They were read after the feed's `token`. */
  follow(token) {
    const directories = [...this.shownPaths(), ...this.paths()].flatMap((path) =>
      this.directoriesOf(path),
    );
    const before = this.followed;
    this.followed = app.live.follow([...new Set(directories)].slice(0, FOLLOWED_MAX));
    this.unfollowed = new Set(this.paths().filter((path) => !this.isFollowed([path])));
    const added = this.followed.filter((it) => !before.includes(it));
    if (added.length)
      this.joining = {
        token: this.joining.token ?? token,
        directories: [...this.joining.directories, ...added],
      };
  }

  /** A new stream resumes where the old one stopped, which can be past a change of a new directory. */
  onFeedOpen() {
    const { token, directories } = this.joining;
    this.joining = { directories: [] };
    if (token && token !== app.live.token) this.onChanges(directories);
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
    if (!this.renewProblem) this.renewedMs = Date.now();
    const began = performance.now();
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
    // The pause throttles a long, busy queue that is read in full.
    else if (this.extent.all) await this.visit.sleep(Math.min(RETRY_MS, performance.now() - began));
    this.isRenewing = false;
    this.onChanges([]);
  }

  /** Reloads one entry. Returns the error if it needs a retry, because the feed reports changes only once. */
  async renewOne(kind, path) {
    try {
      const { extent } = this;
      const entry = await this.visit.get(`/v1/${kind}${escaped(path)}`, extent);
      if (this.extent.all && !extent.all) this.changed.add(path);
      this.found.get(kind).set(path, { ...entry, kind });
    } catch (problem) {
      if (!problem.isMissing && problem.status !== 403) {
        this.changed.add(path);
        return problem;
      }
      this.found.get(kind).set(path, null);
    }
    this.updated[kind]?.add(path);
    return null;
  }

  status() {
    if (this.problems.size) return "Some panels could not be loaded.";
    if (this.isScanning || !this.scannedMs.size) return "scanning the tree…";
    if (this.renewProblem) return `Some rows are out of date: ${this.renewProblem.message}`;
    if (this.isFollowed(this.shownPaths())) return "created with coord's recipes";
    const live = this.shownPaths().filter((path) => this.isFollowed([path]));
    return `Only ${count(live.length)} update live. Filter to follow the grey ones.`;
  }

  /** Says why the rows may be out of date, and since when; null if they are current. */
  staleNotice() {
    if (!this.scannedMs.size) return null;
    const scannedMs = Math.min(...this.scannedMs.values());
    if (app.live.state === "lost")
      return staleBox(
        { message: "Live updates have stopped" },
        Math.max(scannedMs, app.live.heardAt),
      );
    return this.renewProblem
      ? staleBox(this.renewProblem, Math.max(scannedMs, this.renewedMs))
      : null;
  }

  /** Says what the filter could not search; null if it has covered everything. */
  gapsNotice() {
    if (this.filter.isEmpty) return null;
    const cut = this.entries().filter((it) => unlisted(it) > 0 || it.complete === false);
    const what = (it) =>
      it.complete === false
        ? "some entries were"
        : counted(unlisted(it), "entry was", "entries were");
    const lines = [
      ...cut
        .slice(0, GAPS_SHOWN)
        .map((it) => [
          treeLink(it.path),
          `: ${what(it)} not searched, because of a size limit or your permissions.`,
        ]),
      cut.length > GAPS_SHOWN &&
        `The same goes for ${counted(cut.length - GAPS_SHOWN, "more recipe")}.`,
      this.unfollowed.size > 0 &&
        `Changes since the scan are not searched in ${counted(this.unfollowed.size, "recipe")}. Rescan to include them.`,
    ].filter(Boolean);
    return lines.length
      ? h(
          "div.muted",
          { role: "status", "data-key": "gaps" },
          lines.map((line) => h("p", {}, line)),
        )
      : null;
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
    setText(this.summary, this.status());
    this.again.disabled = this.isScanning;
    patch(
      this.scanned,
      this.scannedMs.size > 0 && ["scanned ", age(Math.min(...this.scannedMs.values()))],
    );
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
    const isKnown = !this.isScanning && this.scannedMs.size > 0;
    const stale = this.staleNotice();
    this.body.classList.toggle("is-stale", Boolean(stale));
    const panels = Object.entries(KINDS).map(([kind, [title, make]]) => {
      const entries = this.shown(kind);
      const problem = this.problems.get(kind);
      const content = entries.length > 0 && make(title, entries, options);
      if (content) {
        const readMs = this.scannedMs.get(kind);
        markNotLive(content, this.unfollowed, readMs);
        content.classList.toggle("is-stale", Boolean(problem) && !stale);
        if (problem && !stale)
          content.firstChild.after(readMs ? staleBox(problem, readMs) : problemBox(problem));
        return content;
      }
      if (problem)
        return panel(title, problemBox(problem), h("span.muted.small", {}, "could not be loaded"));
      // The feed does not report new recipes, so an absence is known only for the time of the scan.
      const none = isKnown
        ? ["none when scanned at ", when(this.scannedMs.get(kind))]
        : "none so far";
      return this.filter.isEmpty && panel(title, null, h("span.muted.small", {}, none));
    });
    const gaps = isKnown && this.gapsNotice();
    const nothing = gaps
      ? "Nothing that was searched matches the filter."
      : "Nothing matches the filter.";
    patch(
      this.body,
      stale,
      gaps,
      panels.some(Boolean) ? panels : empty(isKnown ? nothing : "No match so far."),
    );
  }
}
