// Loads pages of children into the tree model as their rows are needed.

import { readQuery } from "/page/js/app.js";
import { escaped, find, pathsTo, nameOf, ROOT } from "/page/js/paths.js";

const FIRST_PAGE = 200;
const PAGE = 1000;

export class Loader {
  /** `onChange()` is called after every page, `onMissing(path)` for a directory that is gone. */
  constructor(tree, onChange, onMissing) {
    this.tree = tree;
    this.onChange = onChange;
    this.onMissing = onMissing;
    /** Path → { upTo, promise } of the directories that are being read. */
    this.running = new Map();
  }

  /** Loads the children of `path` up to index `upTo`. The promise also resolves if loading fails. */
  load(path, upTo = 0) {
    const directory = this.tree.directory(path);
    if (!directory) return Promise.resolve();
    if (directory.isComplete || directory.names.length > upTo) return Promise.resolve();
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
      while (!directory.isComplete && directory.names.length <= task.upTo) {
        const after = directory.names[directory.names.length - 1];
        const limit = after === undefined ? FIRST_PAGE : PAGE;
        // Pages far above the wanted row are not displayed, so their stats are not requested.
        const isFar = task.upTo - directory.names.length > 2 * PAGE;
        const page = await this.page(path, { after, limit, stats: isFar ? false : null }, visit);
        directory.revision = Math.min(directory.revision, page.revision);
        directory.append(page.children, page.stat.children, !page.more);
        this.onChange();
      }
    } catch (error) {
      if (error.isMissing) this.onMissing(path);
      else directory.problem = error;
      this.onChange();
    }
  }

  /** Reloads a directory's rows from `first` to `last`. */
  async refresh(path, first, last) {
    const directory = this.tree.directory(path);
    if (!directory) return;
    const after = first > 0 ? directory.names[Math.min(first, directory.names.length) - 1] : undefined;
    try {
      const page = await this.page(path, { after, limit: Math.min(last - first + 1, PAGE) });
      if (this.tree.directory(path) !== directory) return;
      directory.looked = [first, last];
      directory.reconcile(after, page.children, page.stat.children, !page.more);
      this.onChange();
    } catch (error) {
      if (error.isMissing) this.onMissing(path);
    }
  }

  async page(path, query, visit = this.visit) {
    const page = await visit.get(`/v1/children${escaped(path)}`, readQuery(query));
    if (path === ROOT) this.tree.rootStat = page.stat;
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
  }

  /** Expands and loads the ancestors of `path` until its row is loaded or `isWanted()` is false. */
  async reveal(path, isWanted) {
    const paths = pathsTo(path);
    for (const [at, ancestor] of paths.slice(0, -1).entries()) {
      const directory = this.tree.open(ancestor);
      const name = nameOf(paths[at + 1]);
      while (find(directory.names, name) < 0) {
        const known = directory.names.length;
        if (directory.isComplete || !isWanted()) return;
        await this.load(ancestor, known);
        if (this.tree.directory(ancestor) !== directory || directory.problem) return;
      }
    }
  }
}
