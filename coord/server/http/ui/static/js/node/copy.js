// The copy dialog, which asks for the new path and shows the same preview as a restore.

import { field, openDialog } from "/page/js/dialogs.js";
import { h } from "/page/js/dom.js";
import { namedPath } from "/page/js/format.js";
import { askRestore } from "/page/js/node/restore.js";
import { checkPath, isInside } from "/page/js/paths.js";

export function askCopy(source) {
  const input = h("input.mono", {
    value: `${source}-copy`,
    required: true,
    autocomplete: "off",
    spellcheck: "false",
  });
  let path = null;
  const { dialog } = openDialog({
    title: `Copy ${namedPath(source)}`,
    body: field(
      "New path",
      input,
      "The znode and its descendants are copied with their values, ACLs and types. A stricter ACL at the new path is kept.",
    ),
    action: "Preview",
    submit: () => {
      path = checked(input.value, source);
    },
  });
  dialog.addEventListener("close", () => path && askRestore({ path, source }));
  input.select();
  input.focus();
}

function checked(path, source) {
  checkPath(path);
  if (isInside(source, path))
    throw new Error("Choose a path other than this znode and its ancestors.");
  return path;
}
