// The panels of elections, locks, semaphores and read-write locks.

import { shortened } from "/page/js/clients.js";
import { badge, sessionLink } from "/page/js/controls.js";
import { h } from "/page/js/dom.js";
import { count, counted, sessionName, when } from "/page/js/format.js";
import { ranked } from "/page/js/matching.js";
import { address } from "/page/js/paths.js";
import { rowButton, SHOWN_MAX, treeLink, tablePanel, word } from "/page/js/recipes/parts.js";

const WAITERS_SHOWN = 12;

export const electionsPanel = (title, entries, options) =>
  holds(title, entries, options, ["leader", "no leader", "candidate"]);
export const locksPanel = (title, entries, options) =>
  holds(title, entries, options, ["held by", "free", "waiter"]);

export function sharedLocksPanel(title, entries, options) {
  const rows = entries.map((entry) =>
    h(
      "tr",
      { "data-key": entry.path },
      h(
        "td",
        {},
        treeLink(entry.path),
        h("div.muted.small", {}, sharedLockKind(entry.permits), " · ", historyLink(entry.path)),
      ),
      h("td", {}, usage(entry)),
      h("td", {}, queue(entry, options, entry.holders, entry.holding, "holder")),
      h("td", {}, queue(entry, options, entry.waiters, entry.waiting, "waiter")),
    ),
  );
  const headings = [
    ["Path", "w-25"],
    ["State", "w-15"],
    ["Holders", "w-rest"],
    ["Wait queue", "w-25"],
  ];
  return tablePanel(title, headings, rows, entries.length);
}

const historyLink = (path) => h("a.link", { href: address("lock", path) }, "history");

function usage({ permits, holders, holding }) {
  const tone = holding ? "good" : "doubt";
  if (permits !== null) return badge(`${count(holding)} of ${count(permits)} held`, tone);
  if (!holding) return badge("free", tone);
  if (!holders.length) return badge("held", tone);
  return badge(counted(holding, holders[0].side === "read" ? "reader" : "writer"), tone);
}

function holds(title, entries, options, [verb, none, waiter]) {
  const rows = entries.map((entry) => {
    const { path, held, holder, waiters, waiting } = entry;
    return h(
      "tr",
      { "data-key": path },
      h("td", {}, treeLink(path), h("div.muted.small", {}, historyLink(path))),
      h(
        "td",
        {},
        held
          ? [
              badge(verb, "good"),
              " ",
              holder
                ? holderOf(holder)
                : h("span.muted", {}, "a client hidden by your permissions"),
            ]
          : badge(none, "doubt"),
      ),
      h("td", {}, holder ? when(holder.since_ms) : ""),
      h("td.number.nowrap", {}, holder ? String(holder.token) : ""),
      h("td", {}, queue(entry, options, waiters, waiting, waiter)),
    );
  });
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
  const more =
    value && client && value.textContent !== client.textContent ? [" (", client, ")"] : null;
  return [h("b", {}, value ?? client), " ", h("span.muted", {}, session, more)];
}

function waiterOf({ session, client }) {
  const name = `session ${sessionName(session)}`;
  return h(
    "a.link.nowrap",
    { href: address("sessions", `/${sessionName(session)}`), title: name },
    client ? h("bdi", {}, shortened(client)) : name,
  );
}

/** The first waiters, and those that the filter picks out, each with its place in the queue. */
function queue(entry, { filter, expanded, toggle }, waiters, waiting, waiter) {
  if (!waiting) return h("span.faint", {}, "none");
  const key = `${waiter} ${entry.path}`;
  const isOpen = expanded.has(key);
  const ofLock = filter.ofContender(entry, {});
  const picked = new Set(
    ranked(waiters, (one) => Math.max(0, filter.ofContender(entry, one) - ofLock)).slice(
      0,
      SHOWN_MAX,
    ),
  );
  const shown = [...waiters.entries()].filter(
    ([at, one]) => isOpen || at < WAITERS_SHOWN || picked.has(one),
  );
  const label = isOpen ? "Show fewer" : `Show ${count(waiters.length - shown.length)} more`;
  const hasButton = isOpen ? waiters.length > WAITERS_SHOWN : waiters.length > shown.length;
  const unlisted = h(
    "a.link",
    { href: address("tree", entry.path) },
    count(waiting - waiters.length),
  );
  return h(
    "ol.queue",
    { "aria-label": counted(waiting, waiter) },
    shown.map(([at, one]) =>
      h(
        "li",
        { title: [one.name, one.client].filter(Boolean).join(", "), "data-key": one.name },
        h("b", {}, at + 1),
        h("span.ellipsis", {}, word(one) ?? waiterOf(one)),
        one.side ? h("span.muted.nowrap", {}, one.side) : null,
      ),
    ),
    hasButton &&
      h(
        "li.more",
        {},
        rowButton(key, label, null, () => toggle(key)),
      ),
    waiting > waiters.length && h("li", {}, h("b", {}, "+"), unlisted),
  );
}

export function sharedLockKind(permits) {
  return permits === null ? "read-write lock" : "semaphore";
}
