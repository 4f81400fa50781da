// Shows what a restore would do to each znode. Diffs go from the current to the restored state.

import { badge } from "/page/js/controls.js";
import { h } from "/page/js/dom.js";
import {
  bytes as size,
  count,
  counted,
  duration,
  namedText,
  pathElement,
} from "/page/js/format.js";
import { showAllButton } from "/page/js/lists.js";
import { compare, compareValues } from "/page/js/values/compare.js";
import { bytesOf } from "/page/js/values/detect.js";

const TONES = {
  create: "good",
  delete: "bad",
  change: "accent",
  replace: "doubt",
  expire: "doubt",
};
const OPEN_MAX = 3;
const OPEN_ACL = "world:anyone read, write, create, delete, admin";

export function summary({ revision, counts, operations }, wanted) {
  if (!operations && wanted.file) return h("p", {}, "There is nothing to load.");
  if (!operations && wanted.revisions) return h("p", {}, "There is nothing to undo.");
  if (!operations)
    return h(
      "p",
      {},
      `There is nothing to ${wanted.source ? "copy" : `restore from revision ${revision}`}.`,
    );
  const totals = Object.entries(counts).map(([action, number]) => `${count(number)} to ${action}`);
  return h("p", {}, `${goal(wanted)}: `, h("b", {}, totals.join(", ")), ".");
}

function goal({ source, file, revision, revisions, only_missing, deleted_until }) {
  if (source) return "To make the copy";
  if (file) return "To load the file";
  if (revisions) return "To undo what was written";
  if (deleted_until) return "To bring back what was deleted";
  const state = `revision ${revision}`;
  return only_missing ? `To recreate what is missing from ${state}` : `To return to ${state}`;
}

/** `showAll()` is called when the user asks for the changes that the preview leaves out. */
export function changeList({ changes, counts }, showAll) {
  if (!changes.length) return null;
  const total = Object.values(counts).reduce((sum, number) => sum + number, 0);
  const unlisted = total - changes.length;
  return h(
    "ul.changes",
    { "aria-label": "Changes" },
    changes.map((change) => h("li", {}, entry(change, changes.length <= OPEN_MAX))),
    unlisted
      ? h(
          "li.muted",
          {},
          h(
            "div.change",
            {},
            `and ${counted(unlisted, "more change")} `,
            showAllButton(total, showAll),
          ),
        )
      : null,
  );
}

function entry(change, isOpen) {
  const title = [
    badge(change.action, TONES[change.action]),
    " ",
    pathElement(change.path),
    " ",
    h("span.muted.small", {}, remarks(change).filter(Boolean).join(", ")),
  ];
  if (!change.current && !change.target) return h("div.change", {}, title);
  // Comparing hundreds of values at once would freeze the page.
  const ontoggle = () =>
    details.children.length === 1 && details.append(h("div.difference", {}, differences(change)));
  const details = h("details", { open: isOpen, ontoggle }, h("summary.change", {}, title));
  return details;
}

function remarks({ action, current, target, note: said, by, value_changed, acl_changed }) {
  const note = said?.replace(/; --.*/, ""); // The rest names an option of the command line.
  if (action === "advance") return [`sequence counter, by ${count(by)}`];
  if (action === "expire") return ["it loses its last child, so the server will delete it"];
  if (current && target) {
    const types = action === "replace" && `${type(current)} → ${type(target)}`;
    return [types, value_changed && "value", acl_changed && "ACL", note];
  }
  const state = current ?? target;
  return state ? [size(state.bytes), state.mode !== "persistent" && type(state), note] : [note];
}

function type({ mode, ttl_ms }) {
  return ttl_ms ? `TTL ${duration(ttl_ms)}` : mode;
}

function differences({ current, target, value_changed, acl_changed }) {
  const states = [current, target];
  const hasOwnAcl = !(current && target) && aclText(current ?? target) !== OPEN_ACL;
  const acls = () => states.map((state) => state && new TextEncoder().encode(aclText(state)));
  return [
    value_changed && values(states),
    (acl_changed || hasOwnAcl) && [h("h3", {}, "ACL"), compare(...acls()).element],
  ];
}

function values(states) {
  const present = states.filter(Boolean);
  if (present.every(({ bytes }) => !bytes)) return h("p.muted", {}, "The value is empty.");
  if (present.some(({ value }) => value === undefined))
    return h(
      "p.muted",
      {},
      "The value is left out because of the preview's size. The znode's History shows it.",
    );
  const place = h("p.muted", { "aria-busy": "true" }, "Comparing…");
  compareValues(...states.map((state) => state && bytesOf(state))).then(({ element }) =>
    place.replaceWith(element),
  );
  return place;
}

function aclText({ acl }) {
  return acl
    .map(
      ({ scheme, id, permissions }) => `${namedText(`${scheme}:${id}`)} ${permissions.join(", ")}`,
    )
    .join("\n");
}
