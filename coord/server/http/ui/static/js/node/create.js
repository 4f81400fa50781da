// The dialog that creates a znode and its missing parents. Unless the user chooses otherwise, they get
// the ACL of the nearest existing ancestor, so they are no more open than their parent.

import { aclSummary, ALL, newlyGranted, OPEN } from "/page/js/acls.js";
import { addSentence } from "/page/js/api.js";
import { app, go, toast } from "/page/js/app.js";
import { field, openDialog } from "/page/js/dialogs.js";
import { debounced, h, setText } from "/page/js/dom.js";
import { counted, namedText, pathElement, when } from "/page/js/format.js";
import { visibleAcl } from "/page/js/node/edit_acl.js";
import { bodyOf, ValueField } from "/page/js/node/value_field.js";
import {
  escaped,
  hasValidNames,
  isInside,
  join,
  nameOf,
  parentOf,
  pathsTo,
} from "/page/js/paths.js";

const TYPING_MS = 300;
const SEQUENCE_DIGITS = 10;
const LISTED = 100;
const OFFERED = 3;
const MODES = [
  ["persistent", "persistent: kept until deleted"],
  ["persistent-sequential", "sequential: a counter is appended to the name"],
  ["container", "container: deleted after its last child is deleted"],
  ["persistent-ttl", "TTL: deleted if unchanged for the time to live"],
];
const ACLS = {
  // The server copies the parent's ACL, because it hides password hashes. This rule adds no permission.
  parent: [{ permissions: ["create"], scheme: "inherit", id: "creators" }],
  own: [{ permissions: ALL, scheme: "auth", id: "" }],
  open: OPEN,
};

/** The nearest existing ancestor of `path` from `top` down: { base, acl, permissions, missing }. A hidden ACL is null. */
async function findBase(top, path, visit) {
  const [, ...below] = pathsTo(parentOf(path)).slice(pathsTo(top).length - 1);
  let found = { ...(await visibleAcl(top, visit)), base: top };
  while (below.length) {
    try {
      found = { ...(await visibleAcl(below[0], visit)), base: below[0] };
    } catch (problem) {
      if (problem.isMissing) break;
      throw problem;
    }
    below.shift();
  }
  return { ...found, missing: below };
}

/** The radio buttons that select the ACL. */
class AccessField {
  constructor() {
    /** The `findBase` result on display. */
    this.shown = null;
    this.inherited = h("span.wrap", {}, "Same as the parent");
    this.warning = h("p.doubt", { role: "status", hidden: true });
    this.lockout = h("p.doubt", { role: "status", hidden: true });
    const choice = (value, text) =>
      h(
        "label.choice",
        {},
        h("input", { type: "radio", name: "access", value, checked: value === "parent" }),
        text,
      );
    this.own = h("span");
    this.open = choice("open", "Everybody may read or change it");
    this.open.hidden = true;
    this.element = h(
      "fieldset.field",
      { onchange: () => this.warn() },
      h("legend", {}, "Access"),
      choice("parent", this.inherited),
      choice("own", this.own),
      this.open,
      this.warning,
      this.lockout,
    );
    this.nameUser();
  }

  nameUser() {
    setText(this.own, `Only ${app.login.user ?? "you"} may read or change it`);
  }

  get chosen() {
    return this.element.querySelector(":checked").value;
  }

  get isBaseOpen() {
    return !newlyGranted(OPEN, this.shown.acl ?? []).length;
  }

  show(found) {
    this.shown = found;
    const who = found.acl ? aclSummary(found.acl) : "you may not see its ACL";
    setText(this.inherited, `Same as ${namedText(found.base)}: ${who}`);
    this.open.hidden = this.isBaseOpen && this.chosen !== "open";
    this.warn();
  }

  warn() {
    const lacking = ["read", "write"].filter(
      (name) => this.shown && !this.shown.permissions.includes(name),
    );
    this.lockout.hidden = this.chosen !== "parent" || !lacking.length;
    setText(
      this.lockout,
      `With this ACL, you may be unable to ${lacking.join(" or ")} the new znode.`,
    );
    this.warning.hidden = this.chosen !== "open" || this.isBaseOpen;
    if (this.warning.hidden) return;
    const what = this.shown.missing.length ? "The znode and its new parents" : "The znode";
    setText(
      this.warning,
      `${what} will be more open than ${namedText(this.shown.base)}, also to clients that have not signed in.`,
    );
  }

  /** Shows `found`. Throws if the choice now exposes more than the user was told. */
  confirm(found) {
    const [told, wasWarned] = [this.shown, !this.warning.hidden];
    this.show(found);
    const inheritsMore = told !== null && newlyGranted(found.acl ?? [], told.acl ?? []).length > 0;
    if (this.chosen === "parent" ? inheritsMore : !wasWarned && !this.warning.hidden)
      throw new Error(
        `Nothing was created, because ${namedText(found.base)} has a different ACL than was shown. Review Access.`,
      );
  }
}

/** The path that `typed` stands for in `parent`. Throws if it is invalid. */
function pathOf(parent, typed) {
  const isFull = typed.startsWith("/");
  if (!hasValidNames(isFull ? typed.slice(1) : typed))
    throw new Error(
      'Enter a name, or a path such as a/b/c. None of its names can be empty, "." or "..".',
    );
  if (!isFull) return join(parent, typed);
  if (typed === parent || !isInside(typed, parent))
    throw new Error(
      `${namedText(typed)} is not below ${namedText(parent)}. Leave out the first slash to create it there.`,
    );
  return typed;
}

export function askCreate(parent) {
  const name = h("input", {
    required: true,
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    autofocus: true,
  });
  const mode = h(
    "select",
    {},
    MODES.map(([key, label]) => h("option", { value: key }, label)),
  );
  const ttl = h("input", { type: "number", required: true, min: 1, value: 3600 });
  const ttlField = field("Time to live, in seconds", ttl);
  // The browser validates a hidden field too, unless it is disabled.
  ttlField.hidden = ttl.disabled = true;
  mode.addEventListener("change", () => {
    ttlField.hidden = ttl.disabled = mode.value !== "persistent-ttl";
  });
  const [value, access] = [new ValueField(new Uint8Array()), new AccessField()];
  /** The last create that was sent, and what `findBase` found before the first attempt at it. */
  let sent = null;
  const open = (path) => {
    close();
    go("tree", path);
  };
  const { visit, button, close, listen } = openDialog({
    title: `Create a znode in ${namedText(parent)}`,
    size: "editor",
    body: [
      h(
        "div.fields",
        {},
        field("Name", name, "A path such as a/b/c also creates the missing parents."),
        field("Mode", mode),
        ttlField,
      ),
      value.element,
      access.element,
    ],
    action: "Create",
    submit: async () => {
      const path = pathOf(parent, name.value);
      const body = { ...bodyOf(value.read()), mode: mode.value, acl: ACLS[access.chosen] };
      if (mode.value === "persistent-ttl") body.ttl_ms = Math.round(Number(ttl.value) * 1000);
      const found = await findBase(parent, path, visit);
      access.confirm(found);
      sent = {
        path,
        isSequential: mode.value === "persistent-sequential",
        before: sent?.path === path ? sent.before : found,
      };
      const created = await create(found.missing, path, body);
      toast(`Created ${namedText(created)}.`);
      if (!visit.isOver) go("tree", created);
    },
    present: async (reading) => {
      if (!sent.isSequential) return presentZnode(sent.path, reading, open);
      const paths = await numberedSince(sent, reading);
      if (paths.length) button.textContent = "Create another";
      return presentNumbered(paths, open);
    },
  });
  // Errors are ignored because submitting repeats the lookup.
  const look = () => {
    let path = join(parent, "new");
    try {
      path = pathOf(parent, name.value);
    } catch {
      // The name is still incomplete.
    }
    findBase(parent, path, visit.begin("base")).then(
      (found) => access.show(found),
      () => {},
    );
  };
  listen("login", () => {
    access.nameUser();
    look();
  });
  name.addEventListener("input", debounced(TYPING_MS, look));
  look();
}

function openButton(path, open) {
  return [
    " ",
    h(
      "button.small",
      { type: "button", onclick: () => open(path) },
      `Open ${namedText(nameOf(path))}`,
    ),
  ];
}

async function presentZnode(path, visit, open) {
  try {
    const { stat } = await visibleAcl(path, visit);
    return [
      pathElement(path),
      " exists now",
      stat && [", created ", when(stat.created_ms)],
      ".",
      openButton(path, open),
    ];
  } catch (problem) {
    if (!problem.isMissing) throw problem;
    return [pathElement(path), " does not exist now."];
  }
}

/** The paths of the sequential znodes named after `path` that are newer than `before`. */
async function numberedSince({ path, before: { stat, revision = 0, missing } }, visit) {
  const [parent, prefix] = [parentOf(path), nameOf(path)];
  // The next number is the count of all children that the parent ever had.
  const next = stat && !missing.length ? (stat.children_version + stat.children) / 2 : 0;
  const after = next > 0 ? prefix + String(next - 1).padStart(SEQUENCE_DIGITS, "0") : prefix;
  const { children } = await visit
    .get(`/v1/children${escaped(parent)}`, { after, limit: LISTED })
    .catch((problem) => {
      if (!problem.isMissing) throw problem;
      return { children: [] };
    });
  const isNumbered = (name) =>
    name.startsWith(prefix) && /^\d{10}$/.test(name.slice(prefix.length));
  const isNew = (child) => !child.stat || child.stat.created_revision > revision;
  return children
    .filter((child) => isNumbered(child.name) && isNew(child))
    .map(({ name }) => join(parent, name));
}

function presentNumbered(paths, open) {
  if (!paths.length) return "There is no new znode with this name now.";
  const found = counted(paths.length, "new znode has", "new znodes have");
  return [
    `${paths.length === LISTED ? "At least " : ""}${found} this name now.`,
    paths.slice(0, OFFERED).map((path) => openButton(path, open)),
  ];
}

/**
 * Returns the new path. A parent that another client creates meanwhile is an error, because its ACL
 * is not the one that the user has seen.
 */
async function create(parents, path, body) {
  const post = (at, fields) => app.write("POST", `/v1/nodes${escaped(at)}`, { body: fields });
  let last = null;
  try {
    for (const parent of parents) last = (await post(parent, { acl: body.acl })).path;
    return (await post(path, body)).path;
  } catch (error) {
    if (last) addSentence(error, `The parents down to ${namedText(last)} were created.`);
    throw error;
  }
}
