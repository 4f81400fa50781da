// Puts into words what the server says about a new ACL and a znode's descendants.

import { aclSummary } from "/page/js/acls.js";
import { count, counted } from "/page/js/format.js";
import { allPaths, listed } from "/page/js/lists.js";

function staysOpen(group) {
  return `${counted(group.count, "descendant stays", "descendants stay")} more open than this znode: ${listed(group)}.`;
}

/**
 * Takes the `descendants` of a recursive dry run. Returns `lines`, `choices` that map each button's label
 * to its query, and the `remainder` to report if only the znode itself is saved. Returns null if there
 * is nothing to ask. If the change `isNarrowing`, stricter descendants alone are no reason to ask.
 */
export function descendantsWarning(descendants, isNarrowing) {
  const {
    more_open: open,
    following,
    opened,
    stays_open: left,
    unchangeable,
    unreadable,
    losses,
  } = descendants;
  if (!open.count && !following.count && !unreadable.count && (isNarrowing || !opened.count))
    return null;
  const line = (group, text) => group.count > 0 && [text, allPaths(group)];
  const lines = [
    line(open, `${losses.length ? "If you save only this znode, " : ""}${staysOpen(open)}`),
    line(
      following,
      `${counted(following.count, "descendant is", "descendants are")} no stricter than this znode, and can get the same new access: ${listed(following)}.`,
    ),
    line(
      opened,
      `${counted(opened.count, "descendant is", "descendants are")} stricter than this znode. Including ${opened.count > 1 ? "them" : "it"} would give someone new access to ${listed(opened)}.`,
    ),
    ...losses.map((loss) =>
      line(
        loss,
        `${loss.opened ? "Opening the stricter" : "Changing the"} descendants takes access to ${listed(loss)} away from ${aclSummary(loss.acl, Infinity)}.`,
      ),
    ),
    losses.length > 0 &&
      left.count > unchangeable.count &&
      line(left, `Unless you open the stricter ones, ${staysOpen(left)}`),
    !losses.length &&
      open.count > unchangeable.count &&
      "This change only adds access, so every descendant keeps the access that it grants now.",
    line(
      unchangeable,
      `You cannot change ${listed(unchangeable)}: that takes the admin permission and a znode that is not ephemeral.`,
    ),
    line(
      unreadable,
      `You may not read ${listed(unreadable)}, so nothing there was checked or will change.`,
    ),
  ];
  return {
    lines: lines.filter(Boolean),
    choices: choicesOf(descendants),
    remainder: open.count ? staysOpen(open) : "",
  };
}

function choicesOf({ fingerprint, restricted, following, opened }) {
  const choices = {};
  const query = { recursive: true, fingerprint };
  const included = restricted.count + following.count;
  const verb = following.count ? "change" : "protect";
  const stricter = counted(opened.count, "stricter one");
  if (included)
    choices[
      `Also ${verb} ${counted(included, "descendant")}${opened.count ? `, and skip ${stricter}` : ""}`
    ] = query;
  if (opened.count)
    choices[
      `Open ${counted(opened.count, "stricter descendant")}${included ? `, and ${verb} ${count(included)} more` : ""}`
    ] = { ...query, allow_open: true };
  return choices;
}

/** Describes the answer to a recursive write. */
export function savedText({ changed, stays_open: left, unreadable, new_children: busy }) {
  const texts = [
    `Saved the ACL of ${counted(changed, "znode")}.`,
    left.count && staysOpen(left),
    unreadable.count && `You may not read ${listed(unreadable)}, so nothing there was checked.`,
    busy.count && `Children of ${listed(busy)} were created meanwhile. Save again to include them.`,
  ];
  return texts.filter(Boolean).join(" ");
}
