// The search field, which finds znodes by path. Text starting with "/" opens that path.

import { app } from "/page/js/app.js";
import { h, patch, setAttributes } from "/page/js/dom.js";
import { count, decodedElement, namedText, shownName } from "/page/js/format.js";
import { icon } from "/page/js/icons.js";

const SHOWN_MAX = 100;
const PAUSE_MS = 160;

/** `go(path)` is called with the chosen path. */
export class Search {
  constructor(go) {
    this.go = go;
    this.options = [];
    this.at = -1;
    /** Whether Enter was pressed before the first match of the text had arrived. */
    this.isEnterDue = false;
    this.input = h("input", {
      type: "search",
      id: "search",
      placeholder: "Search, or /path",
      autocomplete: "off",
      spellcheck: "false",
      role: "combobox",
      "aria-expanded": "false",
      "aria-controls": "found",
      "aria-autocomplete": "list",
      "aria-label": "Search znodes, or go to a path",
    });
    this.matches = h("div", { id: "found", role: "listbox", "aria-label": "Znodes found" });
    this.note = h("div.note", { role: "status" });
    this.list = h("div.found", { hidden: true }, this.matches, this.note);
    this.element = h(
      "div.search",
      {},
      icon("search"),
      this.input,
      h("kbd", { "aria-hidden": "true" }, "Ctrl K"),
      this.list,
    );
    this.input.addEventListener("input", () => this.ask());
    this.input.addEventListener("focus", () => this.input.value && this.ask());
    this.input.addEventListener("keydown", (event) => this.onKey(event));
    this.element.addEventListener(
      "focusout",
      (event) => this.element.contains(event.relatedTarget) || this.close(),
    );
    this.list.addEventListener("pointerdown", (event) => this.onPress(event));
  }

  enter(visit) {
    this.visit = visit;
    this.close();
  }

  async ask() {
    const visit = this.visit.begin("search");
    const text = this.input.value.trim();
    if (!text) return this.close();
    // The matches on display belong to the previous text.
    this.at = -1;
    this.isEnterDue = false;
    this.mark();
    if (text.startsWith("/"))
      return this.show(
        [{ path: text.length > 1 ? text.replace(/\/+$/, "") : text }],
        text,
        "Press Enter to open",
      );
    await visit.sleep(PAUSE_MS);
    try {
      await this.collect(text, visit);
    } catch (error) {
      this.show([], text, error.message);
    }
  }

  /** Requests pages of results until there are enough matches or the whole tree has been searched. */
  async collect(text, visit) {
    const found = [];
    let looked = 0;
    let isPartial = false;
    let after;
    do {
      const page = await visit.get("/v1/search", { q: text, limit: SHOWN_MAX - found.length, after });
      found.push(...page.found);
      looked += page.looked_at ?? 0;
      after = page.more ? page.next : undefined;
      const state = after && found.length < SHOWN_MAX ? `searching… ${count(looked)} znodes scanned` : "";
      isPartial ||= page.partial;
      const notes = [
        state || this.summary(found, after),
        isPartial && "What you cannot read is left out.",
        app.asOf !== null && "The search covers the current tree, not this revision.",
      ];
      this.show(found, text, notes.map((note) => note && h("p", {}, note)));
    } while (after !== undefined && found.length < SHOWN_MAX);
  }

  summary(found, after) {
    if (!found.length) return "No matching paths. To search values, open a znode's Search tab.";
    return after === undefined
      ? `${count(found.length)} found`
      : `Showing the first ${count(found.length)} matches; type more to narrow the search`;
  }

  show(found, text, note) {
    if (this.isEnterDue && found.length) return this.choose(found[0].path);
    this.options = found.map(({ path }) => path);
    this.at = this.options.length ? Math.max(0, Math.min(this.at, this.options.length - 1)) : -1;
    patch(
      this.matches,
      found.map(({ path }, at) =>
        h(
          "div",
          {
            role: "option",
            id: `found-${at}`,
            "aria-selected": "false",
            "data-at": at,
            title: namedText(path),
          },
          h("span.name.mono.wrap", {}, markedPath(path, text)),
        ),
      ),
    );
    patch(this.note, note);
    this.matches.hidden = !found.length;
    this.list.hidden = false;
    setAttributes(this.input, { "aria-expanded": String(found.length > 0) });
    this.mark();
  }

  mark() {
    for (const [at, option] of [...this.list.querySelectorAll("[role=option]")].entries()) {
      setAttributes(option, { "aria-selected": String(at === this.at) });
      if (at === this.at) option.scrollIntoView({ block: "nearest" });
    }
    setAttributes(this.input, { "aria-activedescendant": this.at >= 0 ? `found-${this.at}` : null });
  }

  onKey(event) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && this.options.length) {
      this.at = (this.at + step + this.options.length) % this.options.length;
      this.mark();
    } else if (event.key === "Enter" && this.at >= 0) this.choose(this.options[this.at]);
    else if (event.key === "Enter") this.isEnterDue = true;
    else if (event.key === "Escape" && (!this.list.hidden || this.isEnterDue)) this.close();
    else return;
    event.preventDefault();
  }

  onPress(event) {
    const option = event.target.closest("[role=option]");
    if (!option) return;
    event.preventDefault();
    this.choose(this.options[Number(option.dataset.at)]);
  }

  choose(path) {
    this.input.value = "";
    this.close();
    this.go(path);
  }

  close() {
    this.visit.cancel("search");
    this.list.hidden = true;
    this.at = -1;
    this.isEnterDue = false;
    this.options = [];
    setAttributes(this.input, { "aria-expanded": "false", "aria-activedescendant": null });
  }
}

/** The path and its decoded form, with `text` highlighted. */
export function markedPath(path, text) {
  return [marked(path, text), decodedElement(path, (plain) => marked(plain, text))];
}

function marked(path, text) {
  const at = path.toLowerCase().indexOf(text.toLowerCase());
  if (!text || at < 0) return shownName(path);
  const end = at + text.length;
  return [
    shownName(path.slice(0, at)),
    h("mark", {}, shownName(path.slice(at, end))),
    shownName(path.slice(end)),
  ];
}
