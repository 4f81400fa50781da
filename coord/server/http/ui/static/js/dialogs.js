// Modal dialogs. On closing, the focus returns to the opener.

import { app, toast } from "/page/js/app.js";
import { h, patch, replace } from "/page/js/dom.js";
import { Draft, textFields } from "/page/js/drafts.js";
import { icon } from "/page/js/icons.js";
import { Visit } from "/page/js/visit.js";

const RETRY_MS = 2000;

let opened = 0;

/**
 * Opens a dialog, which closes when `submit(visit)` succeeds and otherwise shows the error. The user is
 * asked before changes to `entered()`, by default the text fields, are discarded. `size` is "wide", or
 * "editor" for a dialog whose value field takes the free room. Without `action`, it can only be closed.
 * If the outcome of a write is unknown, the dialog shows what `present(visit)` finds out.
 * With `needsUser`, the default while a user is signed in, submitting offers a sign-in once the login
 * has ended. Otherwise the reads and dry runs that precede a write would be anonymous.
 *
 * Returns { dialog, close, button, visit, draft, setReady, listen }. `close` does not ask.
 * `setReady(false)` prevents submitting. `listen(type, act)` follows an event of `app` until the end.
 */
export function openDialog({
  title,
  body,
  note,
  action,
  tone = "primary",
  size,
  submit,
  present,
  entered,
  needsUser = app.isSignedIn,
}) {
  const opener = document.activeElement;
  const titleId = `dialog-title-${++opened}`;
  const visit = new Visit();
  const problem = h("div.problem", { role: "alert", hidden: true });
  const button = h(`button.${tone}`, { type: "submit" }, action);
  const listening = new AbortController();
  const listen = (type, act) => app.addEventListener(type, act, { signal: listening.signal });
  const state = h("div.present");
  const showPresent = () => drawPresent(state, present, visit, setBusy);
  listen("reload", () => state.isConnected && !problem.hidden && showPresent());
  let needsLogin = false;
  listen("login", () => {
    if (needsLogin && app.isSignedIn) problem.hidden = true;
  });
  const close = () => {
    listening.abort();
    visit.end();
    draft.release();
    dialog.close();
  };
  const dismiss = () => draft.confirmDiscard() && close();
  const form = h(
    "form",
    { method: "dialog", novalidate: false },
    h(
      "div.dialog-head",
      {},
      h("h1.grow", { id: titleId }, title),
      // The dialog covers the top bar's cluster name.
      app.pulse?.cluster_name &&
        h("bdi.cluster-name.is-named.ellipsis", { title: "The cluster" }, app.clusterName),
      h(
        "button.quiet.square",
        { type: "button", "aria-label": "Close", onclick: dismiss },
        icon("cross"),
      ),
    ),
    h("div.dialog-body", {}, body),
    problem,
    h(
      "div.dialog-foot",
      {},
      h("span.muted.small.grow", {}, note),
      h("button", { type: "button", onclick: dismiss }, action ? "Cancel" : "Close"),
      action && button,
    ),
  );
  const dialog = h(size ? `dialog.${size}` : "dialog", { "aria-labelledby": titleId }, form);
  const draft = new Draft(entered ?? (() => textFields(form).map(({ value }) => value)));
  let [isBusy, isReady] = [false, true];
  const setReady = (ready) => {
    isReady = ready;
    button.disabled = isBusy || !isReady;
  };
  const setBusy = (busy) => {
    isBusy = busy;
    setReady(isReady);
    // Text typed during the request would not be saved.
    for (const input of textFields(form)) input.readOnly = isBusy;
  };
  form.addEventListener("click", ignoreDoubleClick, { capture: true });
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    setBusy(true);
    problem.hidden = true;
    visit.cancel("present");
    try {
      if (needsUser && !app.isSignedIn) throw app.loginProblem();
      await submit(visit);
      close();
    } catch (error) {
      if (visit.isOver) toast(`${title}${error.isUnknown ? "" : " failed"}: ${error.message}`);
      replace(
        problem,
        icon("warning"),
        h("p", {}, error.message, error.details),
        error.remedy,
        error.needsLogin && signInButton(),
      );
      problem.hidden = false;
      needsLogin = Boolean(error.needsLogin);
      if (error.isUnknown && present) problem.append(state);
    }
    setBusy(false);
    if (state.isConnected && !problem.hidden) showPresent();
    if (dialog.open && !dialog.contains(document.activeElement))
      (button.disabled ? dialog.querySelector("button") : button).focus();
  });
  dialog.addEventListener("cancel", (event) => {
    event.preventDefault();
    if (event.cancelable) dismiss();
  });
  dialog.addEventListener("close", (event) => {
    // Browsers do not let a page refuse a second Escape in a row, so the dialog has to reopen.
    if (!visit.isOver && !draft.confirmDiscard()) {
      event.stopImmediatePropagation();
      dialog.showModal();
      return;
    }
    close();
    dialog.remove();
    // A live update may have redrawn the button that opened the dialog.
    const twin = () =>
      [...document.querySelectorAll("button")].find((one) => one.isEqualNode(opener));
    (opener?.isConnected ? opener : twin())?.focus();
    app.dispatchEvent(new Event("dialog-closed"));
  });
  document.body.append(dialog);
  dialog.showModal();
  return { dialog, close, button, visit, draft, setReady, listen };
}

/** The second click of a double click would confirm what the first one has only just brought up. */
function ignoreDoubleClick(event) {
  if (event.detail < 2 || !event.target.closest("[type=submit], .problem button")) return;
  event.preventDefault();
  event.stopPropagation();
}

/** The state can be read again, because a write that is still under way can change it. */
async function drawPresent(place, present, visit, setBusy) {
  const onclick = () => drawPresent(place, present, visit, setBusy);
  const draw = (content) =>
    patch(
      place,
      h("p.grow", {}, content),
      h("button.small", { type: "button", onclick }, "Check again"),
    );
  draw("Reading the present state…");
  setBusy(true); // Nobody should try again without having seen the state.
  const reading = visit.begin("present");
  const read = async () => {
    try {
      draw(await reading.wait(present(reading)));
    } catch (problem) {
      draw(`The present state cannot be read. ${problem.message}`);
      if (problem.status === 0 || problem.status >= 500) reading.sleep(RETRY_MS).then(read);
    }
  };
  await read();
  setBusy(false);
}

/**
 * An error that a dialog shows with buttons. `remedies` maps each button's label to its click handler.
 * `details` are nodes that follow the message, and `danger` is the label of a button that needs care.
 */
export function withRemedies(message, remedies, { details, danger } = {}) {
  const remedy = Object.entries(remedies).map(([label, onclick]) =>
    h(
      label === danger ? "button.small.danger" : "button.small",
      { type: "button", onclick },
      label,
    ),
  );
  return Object.assign(new Error(message), { details, remedy: h("div.remedies", {}, remedy) });
}

/** A modal dialog blocks the top bar, and closing it in order to sign in would lose its input. */
function signInButton() {
  const onclick = () => app.dispatchEvent(new Event("login-wanted"));
  return h("button.small", { type: "button", onclick }, "Sign in again");
}

export function field(label, input, hint) {
  const id = `field-${label.toLowerCase().replace(/\W+/g, "-")}`;
  input.id = id;
  if (hint) input.setAttribute("aria-describedby", `${id}-hint`);
  return h(
    "div.field",
    {},
    h("label", { for: id }, label),
    input,
    hint ? h("span.hint", { id: `${id}-hint` }, hint) : null,
  );
}
