// A node's metadata in human terms, and who watches it.

import { badge, detailList, problemBox, sessionLink, table } from "/page/js/controls.js";
import { h, replace } from "/page/js/dom.js";
import { bytes, count, counted, namedText, shownName, when } from "/page/js/format.js";
import { escaped } from "/page/js/paths.js";
import { app } from "/page/js/app.js";

export function detailsTab({ path, stat, as_of: asOf }, visit) {
  return [h("section", {}, statDetails(stat, visit)), asOf === undefined && app.asOf === null ? watchers(path, visit) : null];
}

export function statDetails(stat, visit) {
  return detailList([
    ["Created", when(stat.created_ms), revision(stat.created_revision)],
    ["Value changed", when(stat.modified_ms), revision(stat.modified_revision)],
    [
      "Value",
      `${bytes(stat.bytes)}, version ${count(stat.version)}`,
      muted(stat.version ? ` changed ${times(stat.version)} since created` : " never changed"),
    ],
    [
      "Children",
      counted(stat.children, "znode"),
      stat.children_revision ? muted(` list changed at revision ${stat.children_revision}`) : "",
    ],
    [
      "ACL",
      `version ${count(stat.acl_version)}`,
      muted(stat.acl_version ? ` changed ${times(stat.acl_version)}` : " never changed"),
    ],
    ["Lifetime", lifetime(stat, visit)],
  ]);
}

const muted = (text) => h("span.muted", {}, text);
const revision = (number) => muted(` · revision ${number}`);
const times = (number) => (number === 1 ? "once" : `${count(number)} times`);

function lifetime({ owner_session: owner }, visit) {
  if (!owner) return ["not tied to a session", muted(" (persistent, container or TTL)")];
  return [
    badge("ephemeral", "accent"),
    " owned by ",
    sessionLink(owner, "session "),
    h("span", {}, ownerOf(owner, visit)),
  ];
}

/** An element that shows the owning session's client name and address once they have loaded. */
function ownerOf(session, visit) {
  const element = h("span.muted");
  visit.get(`/v1/sessions/${session}`).then(
    (found) => replace(element, ` (${namedText(found.client || "unnamed")} at ${found.address || "?"})`),
    () => {},
  );
  return element;
}

function watchers(path, visit) {
  const body = h("div", {}, h("p.muted", {}, "Loading…"));
  visit.get(`/v1/watchers${escaped(path)}`).then(
    (found) => replace(body, listed(found)),
    (problem) => replace(body, problemBox(problem)),
  );
  return h(
    "section",
    {},
    h(
      "div.section-head",
      {},
      h("h2", {}, "Watchers"),
      h("span.muted.small", {}, "clients of this server only"),
    ),
    body,
  );
}

function listed({ watchers: found, total, node }) {
  if (!found.length) return h("p.muted", {}, `No client of server ${node} watches this znode.`);
  const list = table(
    "Watchers",
    [["Session"], ["Client"], ["Address"], ["Watches"]],
    found.map((one) => ({
      cells: [
        one.session ? sessionLink(one.session) : "—",
        shownName(one.client || "unnamed"),
        one.address,
        one.recursive ? "subtree" : "this znode",
      ],
    })),
  );
  return [list, total > found.length && h("p.muted", {}, `Showing ${count(found.length)} of ${count(total)} watchers.`)];
}
