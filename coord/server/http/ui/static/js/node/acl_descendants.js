// Describes what a new ACL means for a znode's descendants, and the ways to include them. Pure.

import { count, counted, namedPath } from "/page/js/format.js";

const NAMED_MAX = 3;

function named({ count: total, paths }) {
  const shown = paths.slice(0, NAMED_MAX).map(namedPath);
  return shown.join(", ") + (total > shown.length ? ` and ${count(total - shown.length)} more` : "");
}

/**
 * Takes the `descendants` of a recursive dry run. Returns a `text`, and `choices` that map each button's
 * label to its query. Returns null if no descendant can stay more open.
 */
export function descendantsWarning({ fingerprint, more_open: open, restricted, opened, unchangeable, unreadable }) {
  if (!open.count && !unreadable.count) return null;
  const texts = [
    open.count && `${counted(open.count, "descendant stays", "descendants stay")} more open than this znode: ${named(open)}.`,
    unchangeable.count && `You cannot change ${named(unchangeable)}: that takes the admin permission and a znode that is not ephemeral.`,
    unreadable.count && `You may not read ${named(unreadable)}, so nothing there was checked or will change.`,
    open.count && opened.count && `Applying this ACL would give someone new access to ${named(opened)}.`,
  ];
  const choices = {};
  const query = { recursive: true, fingerprint };
  if (open.count && restricted.count)
    choices[`Also protect ${counted(restricted.count, "descendant")}${opened.count ? ", and open none" : ""}`] = query;
  if (open.count && opened.count)
    choices[`Apply to ${counted(restricted.count + opened.count, "descendant")}, and open ${count(opened.count)}`] = { ...query, allow_open: true };
  return { text: texts.filter(Boolean).join(" "), choices };
}

/** Describes the answer to a recursive write. */
export function savedText({ changed, new_children: busy }) {
  const rest = busy.count ? ` Children of ${named(busy)} were created meanwhile. Save again to include them.` : "";
  return `Saved the ACL of ${counted(changed, "znode")}.${rest}`;
}
