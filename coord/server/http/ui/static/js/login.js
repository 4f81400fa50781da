// Signing in and out.

import { ask } from "/page/js/api.js";
import { app, toast } from "/page/js/app.js";
import { field, openDialog } from "/page/js/dialogs.js";
import { h } from "/page/js/dom.js";

export function signIn() {
  if (!app.login.possible) {
    openDialog({
      title: "Sign in",
      body: h(
        "p",
        {},
        "This connection would send the password unencrypted. Connect over TLS, through a tunnel, or from a network in node.http_trusted.",
      ),
      action: "OK",
      needsUser: false,
      submit: async () => {},
    });
    return;
  }
  const ended = app.endedUser;
  const user = h("input", {
    name: "username",
    autocomplete: "username",
    required: true,
    autofocus: !ended,
    value: ended,
  });
  const password = h("input", {
    name: "password",
    type: "password",
    autocomplete: "current-password",
    required: true,
    autofocus: Boolean(ended),
  });
  openDialog({
    title: "Sign in",
    body: [
      h("p", {}, purpose(app.login)),
      field("User", user, "History shows this name beside your changes."),
      field(
        "Password",
        password,
        app.login.has_users ? null : "Remember it if you restrict a znode to yourself.",
      ),
    ],
    action: "Sign in",
    needsUser: false,
    submit: async () => {
      const body = { user: user.value.trim(), password: password.value };
      app.setLogin(await ask("POST", "/v1/login", { body, isWrite: false }));
      toast(outcome(app.login));
    },
  });
}

function purpose({ required, has_users: hasUsers }) {
  if (required) return "This cluster requires a login.";
  if (!hasUsers)
    return "This cluster has no users yet, so choose any name and password. They are not checked: they form a digest identity, which ACLs can name.";
  return "Enter a user's name and password. Any other name is not checked: it signs in as a digest identity, which ACLs can name.";
}

function outcome({ user, verified, has_users: hasUsers }) {
  if (verified) return `Signed in as ${user}.`;
  if (hasUsers)
    return `You are the digest identity ${user}, not a user. Your password is unverified, and you have no roles.`;
  return `Your changes will be recorded as ${user}. The password was not checked.`;
}

/** Has the server delete a dead cookie. Without a CSRF token, this cannot end a login that another tab has just begun. */
export const forgetEndedLogin = () => ask("DELETE", "/v1/login", { isWrite: false });

export async function signOut() {
  try {
    app.setLogin(await app.write("DELETE", "/v1/login"));
    await app.refreshLogin();
  } catch (problem) {
    toast(problem.message);
  }
}
