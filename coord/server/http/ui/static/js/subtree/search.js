// The Search tab: the znodes in a subtree whose path or value contains a text.

import { untilUnreadable } from "/page/js/actions.js";
import { app, nodeAddress } from "/page/js/app.js";
import { segments } from "/page/js/controls.js";
import { append, h, keep } from "/page/js/dom.js";
import { counted, shownName } from "/page/js/format.js";
import { ScanTab } from "/page/js/subtree/scan.js";
import { markedPath } from "/page/js/tree/search.js";
import { recalled, remember } from "/page/js/view_state.js";

const SCOPES = [
  ["both", "Both"],
  ["paths", "Paths"],
  ["values", "Values"],
];
/** The search pauses after about this many matches, so that a common text cannot flood the page. */
const BATCH = 200;

export class SearchTab extends ScanTab {
  constructor() {
    super("search", "/v1/search");
    this.scope = "both";
    this.input = h("input.grow", {
      type: "search",
      maxlength: 256,
      placeholder: "Text in a path or value",
      "aria-label": "Text to find in this subtree",
      autocomplete: "off",
      spellcheck: "false",
      oninput: () => this.input.value || this.submit(),
    });
    this.scopes = this.newScopes();
    const onsubmit = (event) => {
      event.preventDefault();
      this.submit();
    };
    this.tools.append(
      h(
        "form",
        { role: "search", onsubmit },
        this.input,
        h("button.primary", { type: "submit" }, "Find"),
        this.scopes,
      ),
    );
  }

  newScopes() {
    return segments("Search in", SCOPES, this.scope, (scope) => {
      this.scope = scope;
      this.submit();
    });
  }

  draw(body, path, visit) {
    const isReturn = visit !== this.visit;
    super.draw(body, path, visit);
    if (!isReturn || app.asOf !== null) return;
    this.guardValues();
    if (this.wanted) this.remember();
  }

  remember() {
    remember("search", this.path, { text: this.text, scope: this.scope });
  }

  /** Searches again whenever a value on display has become unreadable. */
  async guardValues() {
    const visit = this.visit.begin("readable");
    await untilUnreadable(() => [...this.quoted], visit);
    this.start(this.wanted);
    this.guardValues();
  }

  onSubtree() {
    const { text, scope } = recalled("search", this.path);
    if (!text) return this.start(null);
    this.input.value = text;
    this.scope = scope;
    this.scopes.replaceWith((this.scopes = this.newScopes()));
    this.submit();
  }

  submit() {
    this.text = this.input.value;
    this.remember();
    this.start(this.text ? { q: this.text, in: this.scope, limit: BATCH } : null);
  }

  clear() {
    this.list = h("ol.matches", { "aria-label": "Matches" });
    /** The paths of the matches that show a part of their value. */
    this.quoted = [];
    this.scanned = 0;
    this.cutShort = 0;
    this.pauseAt = BATCH;
  }

  add(page) {
    this.scanned += page.looked_at;
    this.cutShort += page.cut_short;
    for (const { path, excerpt } of page.found) if (excerpt) this.quoted.push(path);
    append(
      this.list,
      page.found.map((found) => this.row(found)),
    );
    if (this.list.children.length < this.pauseAt) return false;
    this.pauseAt = this.list.children.length + BATCH;
    return true;
  }

  row({ path, excerpt }) {
    const shownPath = markedPath(path, this.scope === "values" ? "" : this.text);
    const oneLine = (text) => shownName(text.replace(/[\t\r\n][\t\r\n ]*/g, " "));
    return h(
      "li",
      {},
      h("a.name.mono.wrap", { href: nodeAddress(path, { tab: "value" }) }, shownPath),
      excerpt &&
        h(
          "p.name.mono.wrap.muted",
          {},
          oneLine(excerpt.before),
          h("mark", {}, oneLine(excerpt.match)),
          oneLine(excerpt.after),
        ),
    );
  }

  progress() {
    if (!this.scanned)
      return this.query ? "" : "Searches this znode and its descendants, ignoring case.";
    const sum = `${counted(this.list.children.length, "match", "matches")} in ${counted(this.scanned, "znode")}.`;
    const cut =
      this.cutShort > 0 &&
      `${counted(this.cutShort, "gzip value was", "gzip values were")} too large or too damaged to search in full.`;
    const isInVain = !this.query && !this.list.children.length && this.scope !== "paths";
    const stored =
      isInVain && "Values are searched as stored, without the spaces that the page adds to JSON.";
    return [sum, cut, stored].filter(Boolean).join(" ");
  }

  results() {
    return keep(this.list);
  }
}
