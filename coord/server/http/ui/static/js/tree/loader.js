// Loads pages of children into the tree model as their rows are needed.

import { readQuery } from "/page/js/app.js";
import { compareNames, escaped, pathsTo, nameOf, ROOT } from "/page/js/paths.js";
import { SORTED_MAX } from "/page/js/tree/model.js";

const FIRST_PAGE = 200;
const PAGE = 1000;
const LOOK_EVERY_MS = 4000;
const LOOK_FIRST_MS = 60;
const REST_PER_REQUEST_MS = 400;

export class Loader {
  /**
   * `onChange()` is called after every page, `onMissing(path)` for a directory that is gone.
   * `inSight()` gives the visible rows as [path, [first, last]].
   */
  constructor(tree, onChange, onMissing, inSight) {
    this.tree = tree;
    this.onChange = onChange;
    this.onMissing = onMissing;
    /** Path → { upTo, promise } of the directories that are being read. */
    this.running = new Map();
    this.inSight = inSight;
    this.timer = 0;
    /** The directories whose visible rows are reloading. */
    this.refreshing = new Set();
    /** Pending requests, each with the feed's updates that its reply may lack. */
    this.requests = new Set();
  }

  /** Applies a feed update to a directory that still exists. */
  onNews(directory, news) {
    this.tree.apply(directory, news);
    for (const request of this.requests) {
      if (request.visit.isOver) this.requests.delete(request);
      else if (request.directory === directory) request.news.push(news);
    }
  }

  /** Loads the children of `path` up to index `upTo`. The promise also resolves if loading fails. */
  load(path, upTo = 0) {
    const directory = this.tree.directory(path);
    if (!directory) return Promise.resolve();
    if (directory.isComplete || directory.shown.length > upTo) return Promise.resolve();
    const running = this.running.get(path);
    if (running) {
      running.upTo = Math.max(running.upTo, upTo);
      return running.promise;
    }
    const task = { upTo };
    this.running.set(path, task);
    task.promise = this.read(path, directory, task).finally(() => {
      if (this.running.get(path) === task) this.cancel(path);
    });
    return task.promise;
  }

  async read(path, directory, task) {
    const visit = this.visit.begin(path);
    directory.problem = null;
    try {
      while (!directory.isComplete && directory.shown.length <= task.upTo) {
        const after = directory.names[directory.names.length - 1];
        const limit = after === undefined ? FIRST_PAGE : PAGE;
        // Pages far above the wanted row are not displayed, so their stats are not requested.
        const isFar = task.upTo - directory.names.length > 2 * PAGE;
        // Which rows are displayed is not known until all names have been sorted.
        const isUnsorted = after !== undefined && !directory.shown.length;
        await this.page(
          directory,
          { after, limit, stats: isFar || isUnsorted ? false : null },
          visit,
          (page) => {
            directory.revision = Math.min(directory.revision, page.revision);
            directory.append(page.children, page.stat.children, !page.more);
          },
        );
        this.onChange();
      }
    } catch (error) {
      if (error.isMissing) this.onMissing(path);
      else if (error.status === 403) this.tree.deny(directory, error);
      else directory.problem = error;
      if (error.isTransient) this.retryLater(directory, error);
      this.onChange();
    }
  }

  /** Clears a directory's error after a pause, so that drawing its rows loads them again. */
  async retryLater(directory, error) {
    await this.visit.sleep(LOOK_EVERY_MS);
    if (directory.problem !== error) return;
    directory.problem = null;
    this.onChange();
  }

  /** Schedules a reload of the visible rows that may be stale. */
  lookAgain() {
    const stale = this.stale();
    if (this.timer || !stale.length) return;
    const isNew = stale.some(([path, rows]) => this.tree.directory(path).isUnseen(...rows));
    // All tabs get an update at the same time, so jitter spreads out their requests.
    const wait = isNew ? LOOK_FIRST_MS : LOOK_EVERY_MS * (0.2 + Math.random());
    this.timer = setTimeout(() => {
      this.timer = 0;
      this.lookNow();
    }, wait);
  }

  /** Reloads the visible rows that may be stale, without the pause of `lookAgain`. */
  lookNow() {
    for (const [path, rows] of this.stale()) this.refresh(path, ...rows);
  }

  /** The visible row ranges that may be stale, as [path, [first, last]]. */
  stale() {
    return [...this.inSight()].filter(([path, rows]) => {
      const directory = this.tree.directory(path);
      const isBusy =
        this.refreshing.has(directory) || (this.running.has(path) && !directory?.shown.length);
      return !isBusy && !directory?.problem && directory?.isDoubtful(...rows);
    });
  }

  /** Reloads a directory's rows from `first` to `last`. */
  async refresh(path, first, last) {
    const directory = this.tree.directory(path);
    this.refreshing.add(directory);
    try {
      if (directory.isSorted) await this.refreshSorted(directory, first, last);
      else {
        const after = directory.names[Math.min(first, directory.names.length) - 1];
        const isAtEnd = directory.isComplete && last >= directory.names.length - 1;
        let page = await this.reread(directory, { after, limit: last - first + 1 });
        // Names appended without a feed update have no placeholder rows, so read to the end.
        while (isAtEnd && page.more)
          page = await this.reread(directory, { after: page.next, limit: PAGE });
        directory.looked = [first, isAtEnd ? Infinity : last];
      }
    } catch (error) {
      if (error.status === 403) this.tree.deny(directory, error);
      else {
        directory.doubt();
        if (error.isMissing) this.onMissing(path);
        else this.visit.sleep(LOOK_EVERY_MS).then(() => this.lookAgain());
        return;
      }
    } finally {
      this.refreshing.delete(directory);
    }
    this.onChange();
  }

  /**
   * Reloads a naturally sorted directory. If it is stale, all names are read, because any page can hold
   * a new visible one. A pause proportional to that work throttles busy directories.
   */
  async refreshSorted(directory, first, last) {
    const isDue = directory.isStale && performance.now() >= directory.restsUntil;
    if (isDue) {
      directory.isStale = false;
      const stats = directory.total <= FIRST_PAGE;
      for (let page = { more: true }; page.more;) {
        page = await this.reread(directory, { after: page.next, limit: PAGE, stats });
        if (page.more && page.stat.children > SORTED_MAX)
          return directory.forget(page.stat.children);
      }
      if (!stats) directory.keepStatsOf(first, last);
    }
    // During the pause, rows that one request can read, such as the head of a queue, stay current.
    const visible = directory.pagesOf(directory.namesOf(first, last));
    const pages =
      directory.isStale && visible.length === 1
        ? visible
        : directory.pagesOf(directory.outdated(first, last));
    for (const query of pages) await this.reread(directory, query);
    if (isDue)
      directory.restsUntil =
        performance.now() + (directory.names.length / PAGE + pages.length) * REST_PER_REQUEST_MS;
  }

  reread(directory, query) {
    const merge = (page) =>
      directory.reconcile(query.after, page.children, page.stat.children, !page.more);
    return this.page(
      directory,
      { ...query, limit: Math.min(query.limit, PAGE) },
      this.visit,
      merge,
    );
  }

  async page(directory, query, visit, merge) {
    const { path } = directory;
    const request = { directory, visit, news: [] };
    this.requests.add(request);
    const page = await visit
      .get(`/v1/children${escaped(path)}`, readQuery(query))
      .finally(() => this.requests.delete(request));
    if (path === ROOT) this.tree.rootStat = page.stat;
    merge(page);
    for (const news of request.news) this.tree.apply(directory, news);
    return page;
  }

  cancel(path) {
    this.visit.cancel(path);
    this.running.delete(path);
  }

  /** Forgets the reads of the previous visit, which has ended. */
  restart(visit) {
    this.visit = visit;
    this.running.clear();
    this.refreshing.clear();
  }

  /** Expands and loads the ancestors of `path` until its row is loaded or `isWanted()` is false. */
  async reveal(path, isWanted) {
    const paths = pathsTo(path);
    for (const [at, ancestor] of paths.slice(0, -1).entries()) {
      const directory = this.tree.open(ancestor);
      const name = nameOf(paths[at + 1]);
      while (directory.indexOf(name) < 0) {
        const known = directory.shown.length;
        if (!isWanted()) return;
        const isPassed = directory.isComplete || (known > 0 && directory.isInPrefix(name));
        await (isPassed ? this.lookFor(directory, name) : this.load(ancestor, known));
        if (this.tree.directory(ancestor) !== directory || directory.problem) return;
        if (isPassed && directory.indexOf(name) < 0) return;
      }
    }
  }

  /** Reads the place of a name that the loaded rows lack, because the feed may not have reported it yet. */
  async lookFor(directory, name) {
    const after = directory.names.findLast((it) => compareNames(it, name) < 0);
    await this.reread(directory, { after, limit: FIRST_PAGE }).catch(() => directory.doubt());
    this.onChange();
  }
}
