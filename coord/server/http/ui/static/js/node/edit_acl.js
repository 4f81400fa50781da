// The dialog that edits an ACL. It asks before widening access or locking the user out, and offers to
// include the descendants. Dry runs on the server detect the lockout and sort the descendants.

import { aclSummary, isMasked, masked, newlyGranted, PERMISSIONS } from "/page/js/acls.js";
import { app, toast } from "/page/js/app.js";
import { openDialog, withRemedies } from "/page/js/dialogs.js";
import { h, replace } from "/page/js/dom.js";
import { namedText } from "/page/js/format.js";
import { icon } from "/page/js/icons.js";
import { descendantsWarning, savedText } from "/page/js/node/acl_descendants.js";
import { PATIENCE_MS, undoButton } from "/page/js/node/restore.js";
import { escaped, parentOf, ROOT } from "/page/js/paths.js";

/** `asks` labels the field for the id. A scheme without it has a fixed `id`. */
const SCHEMES = {
  world: { label: "Everybody (world)", id: "anyone" },
  auth: { label: "Me (auth)", id: "" },
  sasl: { label: "User (sasl)", asks: "User name" },
  digest: { label: "Name and password (digest)", asks: "Name" },
  ip: { label: "Network (ip)", asks: "Address or network", example: "10.0.0.0/8" },
  x509: { label: "Certificate (x509)", asks: "Certificate subject", example: "CN=web" },
};

const ORDER =
  "Descendants are changed before this znode, so some may have the new ACL even if it does not.";
const ENTRIES_MAX = 200;
const HASHED = /^[^:]+:([\w+/]{27}|[\w+/]{43})=$/;

class EntryFields {
  constructor(stored, remove) {
    this.stored = stored;
    /** By scheme, the id and password that were entered before another scheme was chosen. */
    this.setAside = new Map();
    // An imported ACL can have a scheme that coord does not know.
    const keys = new Set([...Object.keys(SCHEMES), stored.scheme]);
    this.scheme = h(
      "select",
      { "aria-label": "Scheme", onchange: () => this.changeScheme() },
      [...keys].map((key) =>
        h("option", { value: key, selected: key === stored.scheme }, SCHEMES[key]?.label ?? key),
      ),
    );
    this.id = h("input", { autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
    this.password = h("input", {
      type: "password",
      autocomplete: "new-password",
      "aria-label": "Password",
    });
    this.boxes = PERMISSIONS.map(([name]) =>
      h("input", { type: "checkbox", value: name, checked: stored.permissions.includes(name) }),
    );
    this.element = h(
      "div.acl-entry",
      { role: "group" },
      h("div", {}, this.scheme, this.id, this.password),
      h(
        "div",
        {},
        PERMISSIONS.map(([name, what], at) =>
          h("label.choice", { title: what }, this.boxes[at], name),
        ),
        h(
          "button.quiet.small",
          { type: "button", onclick: () => remove(this) },
          icon("trash"),
          "Remove",
        ),
      ),
    );
    this.fit(stored.scheme === "digest" ? stored.id.split(":")[0] : stored.id);
    this.shownId = this.id.value;
    this.password.placeholder = stored.scheme === "digest" ? "Password (unchanged)" : "Password";
  }

  get kind() {
    return SCHEMES[this.scheme.value] ?? { asks: "Identity" };
  }

  changeScheme() {
    this.setAside.set(this.shownScheme, [this.id.value, this.password.value]);
    this.fit(...(this.setAside.get(this.scheme.value) ?? [""]));
  }

  /** Shows the fields that the chosen scheme needs. */
  fit(id, password = "") {
    this.shownScheme = this.scheme.value;
    const { asks = "", example } = this.kind;
    Object.assign(this.id, {
      value: id,
      hidden: !asks,
      ariaLabel: asks,
      placeholder: example ?? asks,
    });
    Object.assign(this.password, { value: password, hidden: this.scheme.value !== "digest" });
  }

  /** The entry as the API takes it. Throws if it is incomplete. */
  read(number) {
    const refuse = (input, why) => {
      input.focus();
      throw new Error(`Entry ${number}: ${why}`);
    };
    const scheme = this.scheme.value;
    const permissions = this.boxes.filter((box) => box.checked).map((box) => box.value);
    if (!permissions.length) refuse(this.boxes[0], "select a permission, or remove the entry.");
    const { asks, id: fixed } = this.kind;
    if (!asks) return { permissions, scheme, id: fixed };
    const typed = this.id.value.trim();
    if (!typed) refuse(this.id, `enter the ${asks.toLowerCase()}.`);
    if (this.password.value)
      return { permissions, scheme, id: typed, password: this.password.value };
    const isKept = scheme === this.stored.scheme && this.id.value === this.shownId;
    const id = isKept ? this.stored.id : typed;
    // Neither a hidden hash ("name:x") nor a password typed after the name may be stored as a hash.
    if (scheme === "digest" && (isKept ? isMasked({ scheme, id }) : !HASHED.test(id)))
      refuse(this.password, "enter a name and its password, or NAME:HASH from coord acl digest.");
    return { permissions, scheme, id };
  }
}

class AclEditor {
  constructor(path) {
    this.path = path;
    this.url = `/v1/acl${escaped(path)}`;
    this.list = h("div.acl-entries");
    this.addButton = h(
      "button",
      { type: "button", onclick: () => this.add() },
      icon("plus"),
      "Add entry",
    );
    /** The `body`, as JSON, whose warning the user has accepted, the chosen `query`, and the `remainder`. */
    this.accepted = null;
    /** Whether the outcome of a save is unknown. */
    this.isUnconfirmed = false;
    /** Whether the last save included descendants. */
    this.wasRecursive = false;
  }

  async load(visit) {
    const { acl, stat, permissions } = await visit.get(this.url);
    if (!permissions.includes("admin"))
      throw new Error("You need the admin permission to change this ACL.");
    if (acl.length > ENTRIES_MAX)
      throw new Error(`Use coord acl set for more than ${ENTRIES_MAX} entries.`);
    this.stat = stat;
    this.stored = acl;
    this.show(acl.map((entry) => this.fieldsOf(entry)));
  }

  fieldsOf(entry) {
    return new EntryFields(entry, (removed) => {
      this.show(this.entries.filter((one) => one !== removed));
      this.addButton.focus();
    });
  }

  show(entries) {
    this.entries = entries;
    for (const [at, { element }] of entries.entries()) element.ariaLabel = `Entry ${at + 1}`;
    replace(
      this.list,
      entries.map(({ element }) => element),
    );
  }

  add() {
    this.show([...this.entries, this.fieldsOf({ scheme: "sasl", id: "", permissions: ["read"] })]);
    this.entries.at(-1).scheme.focus();
  }

  async save() {
    if (!this.entries.length) throw new Error("An ACL needs at least one entry.");
    const body = { acl: this.entries.map((entry, at) => entry.read(at + 1)) };
    const query = { version: this.stat.acl_version };
    // A choice holds for one attempt, so that a plain Save never changes descendants.
    const accepted = this.accepted?.body === JSON.stringify(body) ? this.accepted : null;
    this.accepted = null;
    const chosen = accepted?.query ?? {};
    this.wasRecursive = Boolean(chosen.recursive);
    try {
      const {
        lost,
        stat,
        unknown_users: unknown,
      } = await app.write("PUT", this.url, { query: { ...query, dry_run: true }, body });
      // A recreated znode counts its ACL versions from 0 again.
      if (stat.created_revision !== this.stat.created_revision)
        throw this.conflict("Another client has recreated the znode");
      if (!accepted) {
        const [lockout, exposures] = [lockoutWarning(lost), await this.exposures(body.acl)];
        const warnings = [...this.unknownUsers(unknown), ...exposures];
        const below = stat.children ? await this.descendants(query, body) : null;
        if (lockout || warnings.length || below)
          throw this.confirmation(lockout, warnings, below, body);
      }
      const saved = await app.write("PUT", this.url, { query: { ...query, ...chosen }, body });
      if (chosen.recursive) toast(savedText(saved), saved.undo && undoButton(saved.undo));
      else
        toast(
          `Saved as ACL version ${saved.stat.acl_version}. ${accepted?.remainder ?? ""}`.trim(),
        );
    } catch (error) {
      this.isUnconfirmed ||= error.isUnknown;
      if (error.isUnknown) throw error;
      if (chosen.recursive && error.status === 412 && error.code !== "bad-version")
        return this.reviewAgain();
      if (error.isMissing)
        error.message = "Another client has deleted the znode. Nothing was written.";
      if (error.code !== "bad-version") throw error;
      throw this.conflict(
        this.isUnconfirmed
          ? "Your earlier save or another client has changed the ACL"
          : "Another client has changed the ACL",
      );
    }
  }

  /** Shows the warnings anew after the subtree has changed. Saves if none is left. */
  async reviewAgain() {
    try {
      await this.save();
    } catch (error) {
      if (!error.isUnknown)
        error.message = `The descendants have changed meanwhile. ${error.message}`;
      throw error;
    }
  }

  /** Returns a warning if descendants stay more open than the new ACL, or can follow this znode. */
  async descendants(query, body) {
    try {
      const asked = { ...query, dry_run: true, recursive: true };
      const previewed = await app.write("PUT", this.url, {
        query: asked,
        body,
        patienceMs: PATIENCE_MS,
      });
      const isNarrowing = newlyGranted(this.stored, body.acl).length > 0;
      return descendantsWarning(previewed.descendants, isNarrowing);
    } catch (problem) {
      if (![403, 429].includes(problem.status)) throw problem;
      return {
        lines: [`The descendants keep their ACLs, which could not be checked. ${problem.message}`],
        choices: {},
      };
    }
  }

  /** Returns a warning about the new entries that name no user. */
  unknownUsers(names) {
    const added = names.filter(
      (name) => !this.stored.some(({ scheme, id }) => scheme === "sasl" && id === name),
    );
    if (!added.length) return [];
    const text = `There is no user named ${added.map(namedText).join(" or ")}. Until there is, only a Kerberos principal of that name gets access.`;
    return [{ text, remedies: {} }];
  }

  async present(visit) {
    const { acl, stat } = await visibleAcl(this.path, visit);
    if (acl === null) return "You may no longer see the ACL.";
    const when = stat.acl_version === this.stat.acl_version ? "still" : "now";
    return `The ACL is ${when} at version ${stat.acl_version}: ${aclSummary(acl)}.${this.wasRecursive ? ` ${ORDER}` : ""}`;
  }

  /** Returns warnings, with remedies, if `acl` grants more than the current or parent ACL. */
  async exposures(acl) {
    const found = [];
    const added = newlyGranted(acl, this.stored);
    if (added.length)
      found.push({
        text: `This opens the znode to ${aclSummary(added, Infinity)}.`,
        remedies: { "Keep the current ACL": () => this.opened.close() },
      });
    if (this.path === ROOT) return found;
    const { acl: parent } = await visibleAcl(parentOf(this.path), this.opened.visit);
    if (parent === null) {
      // All that is known of the parent is that it is not open to everybody.
      if (
        !added.length &&
        acl.some(({ scheme, permissions }) => scheme === "world" && permissions.includes("read"))
      )
        found.push({ text: "Everybody can read this znode, but not its parent.", remedies: {} });
      return found;
    }
    const hasAllHashes = !parent.some(isMasked) && !acl.some(({ password }) => password);
    const beyond = hasAllHashes
      ? newlyGranted(acl, parent)
      : newlyGranted(masked(acl), masked(parent));
    const useParent = ({ target }) => this.startOver(target, parent);
    if (beyond.length)
      found.push({
        text: `It will be more open than its parent, to ${aclSummary(beyond, Infinity)}.`,
        remedies: { "Use the parent's ACL": useParent },
      });
    return found;
  }

  confirmation(lockout, warnings, below, body) {
    const texts = [...warnings.map(({ text }) => text), lockout].filter(Boolean);
    const details = [below?.lines.map((line) => [line, "\n"]), "Nothing has been saved yet."];
    const choices = { ...below?.choices, [below ? "Save only this znode" : "Save anyway"]: {} };
    const accept =
      (query) =>
      ({ target }) => {
        this.accepted = { body: JSON.stringify(body), query, remainder: below?.remainder };
        target.form.requestSubmit();
      };
    const remedies = {
      ...Object.assign({}, ...warnings.map(({ remedies }) => remedies)),
      ...Object.fromEntries(
        Object.entries(choices).map(([label, query]) => [label, accept(query)]),
      ),
    };
    const danger = Object.keys(choices).find((label) => choices[label].allow_open);
    return withRemedies(texts.map((text) => `${text}\n`).join(""), remedies, { details, danger });
  }

  /** Replaces the entries after a click on `button` in the dialog's message. */
  startOver(button, acl) {
    this.show(acl.map((entry) => this.fieldsOf(entry)));
    button.closest(".problem").hidden = true;
    this.entries[0].scheme.focus();
  }

  conflict(what) {
    const load = ({ target }) =>
      this.opened.draft.confirmDiscard() &&
      this.load(this.opened.visit).then(
        () => {
          this.startOver(target, this.stored);
          this.opened.draft.reset();
        },
        (problem) => replace(target.closest(".problem").querySelector("p"), problem.message),
      );
    return withRemedies(`${what}. Nothing was written.`, { "Load the current ACL": load });
  }
}

/** A znode's `acl`, which is null if the user may not see it, and the user's `permissions`. */
export async function visibleAcl(path, visit) {
  try {
    return await visit.get(`/v1/acl${escaped(path)}`);
  } catch (problem) {
    if (problem.status === 403) return { acl: null, permissions: [] };
    throw problem;
  }
}

function lockoutWarning(lost) {
  const [losesRead, losesAdmin] = [lost.includes("read"), lost.includes("admin")];
  if (!losesAdmin)
    return losesRead ? "You will no longer be able to read this znode or list its children." : null;
  return `You will no longer be able to ${losesRead ? "read this znode or change its" : "change this"} ACL, so you cannot undo this.`;
}

export async function askEditAcl(path, visit, onSaved) {
  const editor = new AclEditor(path);
  try {
    await editor.load(visit);
  } catch (problem) {
    toast(problem.message);
    return;
  }
  if (document.querySelector("dialog")) return; // Another dialog has opened meanwhile.
  editor.opened = openDialog({
    title: `Edit the ACL of ${namedText(path)}`,
    size: "wide",
    body: [
      editor.list,
      h("p", {}, editor.addButton),
      h(
        "p.muted.small",
        {},
        "An ACL covers only its own znode. Create and delete apply to this znode's children.",
      ),
    ],
    action: "Save",
    entered: () =>
      [...editor.list.querySelectorAll("input, select")].map(({ value, checked }) => [
        value,
        checked,
      ]),
    submit: async () => {
      await editor.save();
      onSaved();
    },
    present: (reading) => editor.present(reading),
  });
  editor.entries[0].scheme.focus();
}
