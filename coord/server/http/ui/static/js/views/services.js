// Locks, elections and services: who holds, who waits, who is a member.

import { get } from "/page/js/api.js";
import { app } from "/page/js/app.js";
import { shortened, withClientName } from "/page/js/clients.js";
import { badge, empty, panel, sessionLink } from "/page/js/controls.js";
import { debounced, h, keepFocus, replace, setText } from "/page/js/dom.js";
import { count, counted, pathElement, sessionName, shownName, when } from "/page/js/format.js";
import { address, escaped } from "/page/js/paths.js";
import { bytesOf, look } from "/page/js/values/detect.js";

const KINDS = ["elections", "locks", "services"];
const PAGE = 100;
const SHOWN_MAX = 200;
const PAUSE_MS = 250;
const WAITERS_SHOWN = 12;
const WORD_MAX = 60;
const INSTANCES_SHOWN = 12;
/** By status, in display order. A "member" of a group is not an instance record. */
const TONES = { unhealthy: "bad", draining: "doubt", healthy: "good", member: "" };

/**
 * Finding them means to look at the whole tree: that is done when the view opens and when it is asked
 * for. From then on the feed tells which of those that were found have changed.
 */
export class ServicesView {
  constructor() {
    this.element = h("div.page", { "aria-label": "Services and locks" });
    this.summary = h("span.muted", { role: "status" });
    this.again = h("button.small", { type: "button", onclick: () => this.scan() }, "Rescan");
    this.body = h("div.stack");
    replace(
      this.element,
      h("div.page-head", {}, h("h1", {}, "Services and locks"), this.summary, h("span.grow"), this.again),
      this.body,
    );
    /** Kind → path → entry. */
    this.found = new Map(KINDS.map((kind) => [kind, new Map()]));
    this.changed = new Set();
    this.expanded = new Set();
    this.renewSoon = debounced(PAUSE_MS, () => this.renew());
    app.live.addEventListener("changes", ({ detail }) => this.onChanges(Object.keys(detail.dirs)));
    app.live.addEventListener("reset", () => this.isShown && this.scan());
  }

  async show() {
    this.isShown = true;
    document.title = "Services and locks · coord";
    await this.scan();
  }

  leave() {
    this.isShown = false;
    this.cancel?.abort();
  }

  async scan() {
    this.cancel?.abort();
    const cancel = new AbortController();
    this.cancel = cancel;
    this.again.disabled = true;
    try {
      await Promise.all(KINDS.map((kind) => this.scanKind(kind, cancel.signal)));
      setText(this.summary, "elections, locks and services created with coord's recipes");
    } catch (problem) {
      if (cancel.signal.aborted) return;
      setText(this.summary, problem.message);
    }
    this.again.disabled = false;
    this.draw();
    this.follow();
  }

  /** One request looks at a part of the tree. */
  async scanKind(kind, signal) {
    const fresh = new Map();
    let after;
    do {
      const page = await get(`/v1/${kind}`, { limit: PAGE, after }, signal);
      for (const entry of page[kind]) fresh.set(entry.path, entry);
      after = page.more ? page.next : undefined;
      if (after !== undefined) setText(this.summary, "scanning the tree…");
      for (const [path, entry] of fresh) this.found.get(kind).set(path, entry);
      this.draw();
    } while (after !== undefined && fresh.size < SHOWN_MAX);
    this.found.set(kind, fresh);
  }

  /** Hear of what was found: contenders and members are children of their path. */
  follow() {
    if (this.isShown) app.live.follow([...this.found.values()].flatMap((entries) => [...entries.keys()]));
  }

  onChanges(paths) {
    if (!this.isShown) return;
    for (const path of paths)
      if ([...this.found.values()].some((entries) => entries.has(path))) this.changed.add(path);
    if (this.changed.size) this.renewSoon();
  }

  async renew() {
    const paths = [...this.changed];
    this.changed.clear();
    for (const [kind, entries] of this.found) {
      await Promise.all(
        paths.filter((path) => entries.has(path)).map((path) => this.renewOne(kind, entries, path)),
      );
    }
    this.draw();
  }

  async renewOne(kind, entries, path) {
    try {
      entries.set(path, await get(`/v1/${kind}${escaped(path)}`));
    } catch (problem) {
      if (problem.isMissing) entries.delete(path);
    }
  }

  toggle(path) {
    if (!this.expanded.delete(path)) this.expanded.add(path);
    this.draw();
  }

  draw() {
    const [elections, locks, services] = KINDS.map((kind) =>
      [...this.found.get(kind).values()].slice(0, SHOWN_MAX),
    );
    keepFocus(this.body, () =>
      replace(
        this.body,
        holds("Elections", elections, ["leader", "no leader", "candidate"]),
        holds("Locks", locks, ["held by", "free", "waiter"]),
        members(services, this.expanded, (path) => this.toggle(path)),
      ),
    );
  }
}

function word(one) {
  const bytes = bytesOf({ value: one.value ?? "", encoding: one.encoding });
  if (!bytes.length) return null;
  const { text } = look(bytes);
  return text === null
    ? h("span.faint", {}, "binary")
    : h("bdi", {}, shownName(text.length > WORD_MAX ? `${text.slice(0, WORD_MAX)}…` : text));
}

const place = (path) => h("a.link", { href: address("tree", path) }, pathElement(path));

function holds(title, entries, [verb, none, waiter]) {
  if (!entries.length) return panel(title, empty(`No ${title.toLowerCase()}.`));
  const rows = entries.map(({ path, holder, waiters, waiting }) =>
    h(
      "tr",
      {},
      h("td", {}, place(path)),
      h(
        "td",
        {},
        holder
          ? [badge(verb, "good"), " ", holderOf(holder)]
          : badge(none, "doubt"),
      ),
      h("td", {}, holder ? when(holder.since_ms) : ""),
      h("td.number.nowrap", {}, holder ? String(holder.token) : ""),
      h("td", {}, waiting ? queue(waiters, waiting, waiter) : h("span.faint", {}, "none")),
    ),
  );
  return tablePanel(
    title,
    [
      ["Path", "w-25"],
      ["Holder", "w-25"],
      ["Since", "w-15"],
      ["Token", "number.w-revision"],
      ["Wait queue", "w-25"],
    ],
    rows,
    entries.length,
  );
}

/** Names a holder by its value or, without one, by its client. */
function holderOf(holder) {
  const [value, session] = [word(holder), sessionLink(holder.session, "session ")];
  const client = holder.client ? h("bdi", {}, shortened(holder.client)) : null;
  if (!value && !client) return session;
  const more = value && client && value.textContent !== client.textContent ? [" (", client, ")"] : null;
  return [h("b", {}, value ?? client), " ", h("span.muted", {}, session, more)];
}

function waiterOf({ session }) {
  const link = sessionLink(session, "session ");
  link.title = link.textContent;
  withClientName(session, (name) => replace(link, h("bdi", {}, name)));
  return link;
}

function queue(waiters, waiting, waiter) {
  const shown = waiters.slice(0, WAITERS_SHOWN);
  return h(
    "ol.queue",
    { "aria-label": counted(waiting, waiter) },
    shown.map((one, at) =>
      h(
        "li",
        { title: one.name },
        h("b", {}, at + 1),
        h("span.ellipsis", {}, word(one) ?? waiterOf(one)),
      ),
    ),
    waiting > shown.length ? h("li", {}, h("b", {}, "+"), count(waiting - shown.length)) : null,
  );
}

/** One row per instance. `expanded` holds the paths of the services that show all of theirs. */
function members(entries, expanded, toggle) {
  if (!entries.length) return panel("Services", empty("No services."));
  const rows = entries.flatMap((entry) => {
    const all = instanceRows(entry);
    const isOpen = expanded.has(entry.path);
    const shown = (isOpen ? all : all.slice(0, INSTANCES_SHOWN)).map((make) => make());
    const more = all.length > INSTANCES_SHOWN;
    const label = isOpen ? "Show fewer" : `Show ${count(all.length - INSTANCES_SHOWN)} more`;
    const button = h("button.small", { type: "button", onclick: () => toggle(entry.path) }, label);
    if (more) shown.push([h("td", { colspan: 4 }, button)]);
    if (!shown.length) shown.push([h("td.faint", { colspan: 4 }, "no instances")]);
    const head = h("td", { rowspan: shown.length }, place(entry.path), h("div.muted.small", {}, summary(entry)));
    // The hidden cell keeps a row's second column from being styled as its first.
    return shown.map((cells, at) => h("tr", {}, at ? h("td", { hidden: true }) : head, cells));
  });
  return tablePanel(
    "Services",
    [
      ["Path", "w-15"],
      ["Instance", "w-25"],
      ["Status", "w-15"],
      ["Weight and tags", "w-15"],
      ["Last failed check", "w-25"],
    ],
    rows,
    entries.length,
  );
}

function summary({ members: found, count: number }) {
  const healthy = found.filter((one) => one.instance?.status === "healthy").length;
  if (!found.some((one) => one.instance)) return counted(number, "member");
  const listed = `${count(healthy)} of ${count(found.length)} healthy`;
  return number > found.length ? `${listed}, ${count(number - found.length)} not listed` : listed;
}

/** A function that builds each row's cells, with the instances that need attention first. */
function instanceRows({ members: found, drained = [] }) {
  const rank = (one) => Object.keys(TONES).indexOf(one.instance?.status ?? "member");
  const names = new Set(found.map((one) => one.name));
  const absent = (name) => [
    h("td", {}, h("bdi", {}, shownName(name))),
    h("td", { colspan: 3 }, badge("absent"), h("span.muted.small", {}, " drained by an operator")),
  ];
  return [
    ...[...found].sort((a, b) => rank(a) - rank(b)).map((one) => () => instanceCells(one, drained)),
    ...drained.filter((name) => !names.has(name)).map((name) => () => absent(name)),
  ];
}

function instanceCells(one, drained) {
  const { name, instance } = one;
  const status = instance?.status ?? "member";
  const detail = instance ? instance.endpoint !== name && instance.endpoint : word(one);
  const notes = [
    drained.includes(name) && "by operator",
    status === "draining" && !instance.healthy && "unhealthy",
    instance?.backup && "backup",
  ].filter(Boolean);
  const title = `session ${sessionName(one.session)}`;
  const first = h("td", { title }, h("bdi", {}, shownName(name)), detail ? h("span.muted", {}, " ", detail) : null);
  if (one.session) withClientName(one.session, (client) => first.setAttribute("title", `${title} (${client})`));
  return [
    first,
    h("td", {}, badge(status, TONES[status]), " ", h("span.muted.small", {}, notes.join(", "))),
    h("td", {}, instance ? [String(instance.weight), " ", h("span.muted", {}, instance.tags.join(", "))] : null),
    h(
      "td",
      {},
      instance?.failure ? h("bdi", {}, shownName(instance.failure)) : null,
      instance?.failure_ms ? h("div.muted.small", {}, when(instance.failure_ms)) : null,
    ),
  ];
}

function tablePanel(title, headings, rows, shown) {
  const cells = headings.map(([text, cls]) => h(`th.${cls}`, { scope: "col" }, text));
  const body = h(
    "div.table-wrap",
    { tabindex: 0, role: "region", "aria-label": title },
    h("table.is-even", {}, h("thead", {}, h("tr", {}, cells)), h("tbody", {}, rows)),
  );
  return panel(
    title,
    [body, shown >= SHOWN_MAX ? h("p.empty.small", {}, `Showing the first ${count(shown)}.`) : null],
    h("span.muted.small", {}, count(shown)),
  );
}
