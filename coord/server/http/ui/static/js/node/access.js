// Who may do what with a node.

import { get } from "/page/js/api.js";
import { app, readQuery } from "/page/js/app.js";
import { problemBox, table } from "/page/js/controls.js";
import { h, replace } from "/page/js/dom.js";
import { escaped } from "/page/js/paths.js";

const PERMISSIONS = [
  ["read", "read the value and list the children"],
  ["write", "change the value"],
  ["create", "create children"],
  ["delete", "delete children"],
  ["admin", "change the ACL"],
];

const WHO = {
  world: () => "everybody",
  auth: () => "any authenticated user",
  digest: (id) => `user ${id.split(":")[0]}`,
  ip: (id) => `clients from ${id}`,
  super: () => "the superuser",
};

export function accessTab(node) {
  const body = h("section", {}, h("p.muted", {}, "Loading…"));
  get(`/v1/acl${escaped(node.path)}`, app.asOf === null ? readQuery() : {}).then(
    (found) => replace(body, listed(found)),
    (problem) => replace(body, problemBox(problem)),
  );
  return body;
}

function listed({ acl, stat }) {
  const rows = acl.map(({ permissions, scheme, id }) => ({
    cells: [
      WHO[scheme]?.(id) ?? h("bdi", {}, id),
      h("span.mono.muted.wrap", {}, `${scheme}:${id}`),
      marks(permissions),
      describe(permissions),
    ],
  }));
  return [
    h(
      "p.muted",
      {},
      `ACL version ${stat.acl_version}. It applies to this znode only, not to its descendants`,
      app.asOf === null ? "." : ". This is the current ACL.",
    ),
    table("ACL", [["Principal"], ["Identity"], ["Permissions"], [""]], rows),
  ];
}

function marks(permissions) {
  return h(
    "span.permissions",
    { "aria-hidden": "true" },
    PERMISSIONS.map(([name, what]) =>
      h(permissions.includes(name) ? "i.has" : "i", { title: what }, name[0].toUpperCase()),
    ),
  );
}

function describe(permissions) {
  return permissions.length === PERMISSIONS.length ? "everything" : permissions.join(", ") || "nothing";
}
