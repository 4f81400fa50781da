// Describes ACLs, and decides whether one is more open than another. Pure.

import { namedText } from "/page/js/format.js";

export const PERMISSIONS = [
  ["read", "read the value and list the children"],
  ["write", "change the value"],
  ["create", "create children"],
  ["delete", "delete children"],
  ["admin", "change the ACL"],
];
export const ALL = PERMISSIONS.map(([name]) => name);
export const OPEN = [{ permissions: ALL, scheme: "world", id: "anyone" }];

const DESCRIBED_MAX = 4;
const WHO = {
  world: () => "everybody",
  auth: () => "any authenticated user",
  digest: (id) => `user ${id.split(":")[0]}`,
  sasl: (id) => `user ${id}`,
  ip: (id) => `clients from ${id}`,
  super: () => "the superuser",
};

export const principalOf = ({ scheme, id }) => WHO[scheme]?.(id) ?? id;

export function permissionsText(permissions) {
  return permissions.length === ALL.length ? "everything" : permissions.join(", ") || "nothing";
}

/** Returns a text like "user ann (everything), everybody (read)". */
export function aclSummary(acl, most = DESCRIBED_MAX) {
  const parts = acl
    .slice(0, most)
    .map((entry) => `${namedText(principalOf(entry))} (${permissionsText(entry.permissions)})`);
  return (
    parts.join(", ") + (acl.length > parts.length ? ` and ${acl.length - parts.length} more` : "")
  );
}

/** The entries of `acl`, reduced to the permissions that `than` denies them, as in coord/model/exposure.py. */
export function newlyGranted(acl, than) {
  const before = new Set(
    than.flatMap(({ permissions, scheme, id }) =>
      permissions.map((name) => `${name} ${scheme}:${id}`),
    ),
  );
  return acl.flatMap(({ permissions, scheme, id }) => {
    const added = permissions.filter(
      (name) => !before.has(`${name} world:anyone`) && !before.has(`${name} ${scheme}:${id}`),
    );
    return scheme !== "auth" && added.length ? [{ permissions: added, scheme, id }] : [];
  });
}

/** Whether the server has hidden the entry's password hash, as it does without the admin permission. */
export const isMasked = ({ scheme, id }) => scheme === "digest" && id.endsWith(":x");

/** The ACL as the server shows it without the admin permission. */
export function masked(acl) {
  return acl.map((entry) =>
    entry.scheme === "digest" ? { ...entry, id: `${entry.id.split(":")[0]}:x` } : entry,
  );
}
