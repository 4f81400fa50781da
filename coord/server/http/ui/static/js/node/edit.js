// The dialogs that create a znode and edit its value. A save is conditional on the version that was
// edited, so it cannot silently overwrite another client's write.

import { app, go, toast } from "/page/js/app.js";
import { field, openDialog } from "/page/js/dialogs.js";
import { h } from "/page/js/dom.js";
import { bytes as size, namedText } from "/page/js/format.js";
import { escaped, join } from "/page/js/paths.js";
import { segments } from "/page/js/controls.js";
import { isConflict, writeSeen } from "/page/js/node/seen.js";
import { base64Of, bytesOf, isEqual, look, textOf } from "/page/js/values/detect.js";
import { contentOf, packed } from "/page/js/values/gzip.js";
import { LineEndings } from "/page/js/values/line_endings.js";
import { hexOf } from "/page/js/values/msgpack.js";

const EDITABLE_MAX = 256 * 1024;
const VALUE_MAX = 0xfffff;

const MODES = [
  ["persistent", "persistent: kept until deleted"],
  ["persistent-sequential", "sequential: a counter is appended to the name"],
  ["container", "container: deleted after its last child is deleted"],
  ["persistent-ttl", "TTL: deleted if unchanged for the time to live"],
];

/** Why `bytes` are not JSON, or null if they are. */
function jsonError(bytes) {
  const text = textOf(bytes);
  if (text === null) return "it is not UTF-8.";
  try {
    JSON.parse(text.replace(/^\ufeff/, ""));
    return null;
  } catch (error) {
    return error.message;
  }
}

/** A field for a value as text or as hexadecimal bytes. */
class ValueField {
  constructor(bytes) {
    const { likely } = look(bytes);
    this.form = textOf(bytes) !== null && likely !== "hex" && likely !== "msgpack" ? "text" : "hex";
    this.area = h("textarea", { rows: 12, spellcheck: "false", autocomplete: "off" });
    this.problem = h("p.problem", { role: "alert", hidden: true });
    this.markHint = h("span.hint", {}, "The value starts with a byte order mark. Use Hex to remove it.");
    this.warning = h("p.doubt", { role: "status", hidden: true });
    this.followEdits();
    this.write(bytes);
    this.choice = segments(
      "Enter the value as",
      [
        ["text", "Text"],
        ["hex", "Hex"],
      ],
      this.form,
      (form) => this.turn(form),
    );
    this.element = h(
      "div.field",
      {},
      h("div.section-head", {}, h("label", { for: "value-area" }, "Value"), h("span.grow"), this.choice),
      this.area,
      this.markHint,
      this.warning,
      this.problem,
    );
    this.area.id = "value-area";
  }

  followEdits() {
    let selectionStart = Infinity;
    this.area.addEventListener("beforeinput", () => {
      selectionStart = this.area.selectionStart;
    });
    this.area.addEventListener("input", ({ inputType }) => {
      this.problem.hidden = true;
      if (this.form !== "text") return;
      const { value, selectionEnd } = this.area;
      if (inputType?.startsWith("history")) this.endings.revert(value);
      else this.endings.edit(value, selectionStart, selectionEnd);
    });
  }

  /** If `bytes` are JSON, warns whenever the edited value is not. Saving stays possible. */
  expectJson(bytes, onCheck) {
    if (jsonError(bytes) !== null) return;
    this.area.addEventListener("input", () => {
      let error = null;
      try {
        error = jsonError(this.read());
      } catch {
        // Incomplete hexadecimal digits are reported on saving.
      }
      this.warning.textContent = error === null ? "" : `The value is no longer valid JSON: ${error}`;
      this.warning.hidden = error === null;
      onCheck(error === null);
    });
  }

  write(bytes) {
    if (this.form === "text") {
      const text = textOf(bytes);
      // A byte order mark is invisible, so in the textarea it would be moved or deleted unnoticed.
      this.mark = text.startsWith("\ufeff") ? "\ufeff" : "";
      this.endings = new LineEndings(text.slice(this.mark.length));
      this.area.value = this.endings.shown;
    } else {
      const lines = hexOf(bytes).match(/.{1,32}/g) ?? [];
      this.area.value = lines.map((line) => line.replace(/../g, "$& ").trim()).join("\n");
    }
    this.markHint.hidden = this.form !== "text" || !this.mark;
  }

  /** Switches between text and hex. Returns false, and changes nothing, if bytes would be lost. */
  turn(form) {
    if (form === this.form) return true;
    try {
      const bytes = this.read();
      if (form === "text" && textOf(bytes) === null)
        throw new Error("This value is not valid UTF-8. Edit it as hex, or clear it to enter text.");
      this.form = form;
      this.write(bytes);
      return true;
    } catch (error) {
      this.problem.textContent = error.message;
      this.problem.hidden = false;
      return false;
    }
  }

  read() {
    if (this.form === "text")
      return new TextEncoder().encode(this.mark + this.endings.restore(this.area.value));
    const digits = this.area.value.replace(/\s+/g, "");
    if (!/^([0-9a-f]{2})*$/i.test(digits))
      throw new Error("Enter hexadecimal bytes as pairs of the digits 0 to f.");
    return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
  }

  /** Stays the same when the user only switches between text and hex. */
  entered() {
    try {
      return base64Of(this.read());
    } catch {
      return { incomplete: this.area.value };
    }
  }
}

function bodyOf(bytes) {
  if (bytes.length > VALUE_MAX)
    throw new Error(`The value is ${size(bytes.length)}; the limit is ${size(VALUE_MAX)}.`);
  return { value: base64Of(bytes), encoding: "base64" };
}

export async function askEdit(node, visit) {
  const stored = bytesOf(node);
  const { bytes, isUnpacked, refusal } = await visit.wait(contentOf(stored));
  if (bytes.length > EDITABLE_MAX) {
    toast(`Use coord set --file to edit values larger than ${size(EDITABLE_MAX)}${isUnpacked ? " when unpacked" : ""}.`);
    return;
  }
  const toStore = (edited) => {
    if (isEqual(edited, bytes)) return stored; // Packing it again would give other bytes.
    return isUnpacked ? packed(edited) : edited;
  };
  const value = new ValueField(bytes);
  let seen = node;
  const { button } = openDialog({
    title: `Edit ${namedText(node.path)}`,
    isWide: true,
    entered: () => value.entered(),
    body: [
      isUnpacked && h("p.muted", {}, "This is the content of a gzip value. Saving compresses it again."),
      refusal && h("p.doubt", {}, `These are the compressed bytes of a gzip value, because ${refusal}.`),
      value.element,
      h(
        "p.muted.small",
        {},
        `Editing version ${seen.stat.version}. Saving fails if another client changes the znode first.`,
      ),
    ],
    action: "Save",
    submit: async (dialogVisit) => {
      try {
        const { stat } = await writeSeen(seen, { op: "set", ...bodyOf(await toStore(value.read())) });
        toast(`Saved as version ${stat.version}.`);
      } catch (error) {
        if (isConflict(error) && !dialogVisit.isOver)
          await explainConflict(error, seen, dialogVisit, (newer) => {
            seen = newer;
          });
        throw error;
      }
    },
  });
  value.expectJson(bytes, (isValid) => {
    button.textContent = isValid ? "Save" : "Save anyway";
  });
}

/** Adds the znode's current version to the error, with a button that allows overwriting it. */
async function explainConflict(error, seen, visit, accept) {
  const now = await visit.get(`/v1/nodes${escaped(seen.path)}`, { level: "stale" });
  const how = now.stat.created_revision === seen.stat.created_revision ? "changed it" : "recreated it";
  error.message = `Another client has ${how}: it is at version ${now.stat.version} now. Nothing was written.`;
  const button = h(
    "button.small",
    {
      type: "button",
      onclick: () => {
        accept(now);
        button.disabled = true;
        button.textContent = `Save will replace version ${now.stat.version}`;
      },
    },
    "Overwrite",
  );
  error.remedy = [button];
}

export function askCreate(parent) {
  const name = h("input", { required: true, autocomplete: "off", spellcheck: "false", autofocus: true });
  const mode = h(
    "select",
    {},
    MODES.map(([key, label]) => h("option", { value: key }, label)),
  );
  const ttl = h("input", { type: "number", min: 1, value: 3600 });
  const ttlField = field("Time to live, in seconds", ttl);
  ttlField.hidden = true;
  mode.addEventListener("change", () => {
    ttlField.hidden = mode.value !== "persistent-ttl";
  });
  const isOwn = h("input", { type: "checkbox" });
  const value = new ValueField(new Uint8Array());
  openDialog({
    title: `Create a znode in ${namedText(parent)}`,
    isWide: true,
    body: [
      field("Name", name, "Any characters but /"),
      field("Mode", mode),
      ttlField,
      value.element,
      h("label.choice", {}, isOwn, `Only ${app.login.user} may read or change it`),
    ],
    action: "Create",
    submit: async (dialogVisit) => {
      if (!name.value || name.value.includes("/"))
        throw new Error("The name must not be empty or contain a slash.");
      const body = { ...bodyOf(value.read()), mode: mode.value };
      if (mode.value === "persistent-ttl") body.ttl_ms = Math.round(Number(ttl.value) * 1000);
      if (isOwn.checked)
        body.acl = [{ permissions: ["read", "write", "create", "delete", "admin"], scheme: "auth", id: "" }];
      const answer = await app.write("POST", `/v1/nodes${escaped(join(parent, name.value))}`, { body });
      toast(`Created ${namedText(answer.path)}.`);
      if (!dialogVisit.isOver) go("tree", answer.path);
    },
  });
}
