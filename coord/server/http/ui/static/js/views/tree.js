// The Tree view: rows on the left and the selected znode on the right.

import { app } from "/page/js/app.js";
import { splitter } from "/page/js/controls.js";
import { h } from "/page/js/dom.js";
import { address, nameOf, parentOf, ROOT } from "/page/js/paths.js";
import { NodePane } from "/page/js/node/pane.js";
import { askCreate } from "/page/js/node/create.js";
import { signIn } from "/page/js/login.js";
import { TreePane } from "/page/js/tree/pane.js";

const MOVING_MS = 120;

export class TreeView {
  constructor() {
    this.rows = new TreePane(
      (path) => this.pick(path),
      (path) => path === this.node.path && this.node.remove(),
      () => this.children?.path,
    );
    this.node = new NodePane(
      () => this.rows.follow(),
      () => this.rows.focus(),
      () => this.drawCreate(),
    );
    this.rows.create.addEventListener("click", () =>
      app.isSignedIn ? askCreate(this.rows.tree.selected) : signIn(),
    );
    this.element = h("div.split", {}, h("h1.visually-hidden", {}, "Tree"));
    this.element.append(
      this.rows.element,
      splitter(this.element, "coord.tree-width", 380),
      this.node.element,
    );
    this.visit = null;
    this.isPicking = false;
    /** The path that the last pick has put into the address. */
    this.picked = null;
    /** The path and ACL version of the selected znode's parent, as the feed last reported them. */
    this.parentAcl = null;
    app.live.addEventListener("changes", ({ detail }) => this.onChanges(detail));
    app.addEventListener("login", () => this.children?.onLogin());
    app.addEventListener("reload", () => this.reload());
    app.addEventListener("as-of", () => this.restart());
    app.addEventListener("restored", ({ detail: path }) => {
      location.hash = address("tree", path, { tab: this.node.tab === "history" ? "history" : "value" });
      // The button that opened the dialog is about to be redrawn or removed.
      this.node.body.focus();
    });
  }

  /** Selects a row, but delays loading its znode so that arrow keys can skip rows without a request. */
  pick(path) {
    this.rows.tree.selected = path;
    this.rows.view.draw();
    this.isPicking = true;
    const visit = this.visit.begin("pick");
    setTimeout(() => {
      if (visit.isOver) return;
      const { tab } = this.node;
      this.isPicking = false;
      this.picked = path;
      location.hash = address("tree", path, { at: app.asOf, tab: tab === "value" ? null : tab });
    }, MOVING_MS);
  }

  /** The list of the selected znode's children, if it is on display. */
  get children() {
    return this.node.value.children;
  }

  get isShown() {
    return !this.visit.isOver;
  }

  async show({ path, query }, visit) {
    if (visit !== this.visit) {
      this.visit = visit;
      this.isPicking = false;
      this.rows.enter(visit);
    }
    const at = Number(query.at);
    app.setAsOf(query.at && Number.isSafeInteger(at) && at > 0 ? at : null);
    if (!this.rows.tree.directory(ROOT)) this.rows.start();
    const read = this.node.show(path, query, visit);
    // If a keystroke came between a pick and its hashchange event, the cursor must not jump back.
    if (!this.isPicking || path !== this.picked) await this.rows.select(path);
    this.rows.follow();
    await read;
  }

  drawCreate() {
    this.rows.create.disabled = app.asOf !== null || this.node.allowed?.includes("create_children") === false;
  }

  restart() {
    if (this.rows.tree.directory(ROOT)) this.rows.start();
  }

  onChanges(news) {
    this.rows.onChanges(news);
    if (!this.isShown || !this.node.path) return;
    const { path } = this.node;
    if (app.asOf === null && news.dirs[path]) this.children?.onNews(news.dirs[path]);
    this.checkParentAcl(news.dirs, parentOf(path));
    const directory = news.dirs[path === ROOT ? ROOT : parentOf(path)];
    if (!directory) return;
    if (path === ROOT) this.node.onStat(directory.stat);
    const own = directory.entries.find(([name]) => name === nameOf(path));
    if (own) this.node.onStat(own[1]);
    else if (directory.more || directory.names.includes(nameOf(path))) this.node.loadSoon();
  }

  /** The parent's ACL decides whether the selected znode can be deleted. */
  checkParentAcl(dirs, parent) {
    const above = dirs[parentOf(parent)];
    const stat = parent === ROOT ? above?.stat : above?.entries.find(([name]) => name === nameOf(parent))?.[1];
    if (!stat?.acl_version || this.parentAcl === `${parent} ${stat.acl_version}`) return;
    this.parentAcl = `${parent} ${stat.acl_version}`;
    this.node.reloadActions();
  }

  reload() {
    if (!this.isShown) return;
    this.rows.onReset();
    this.children?.doubt();
    if (this.node.path) this.node.load();
  }
}
