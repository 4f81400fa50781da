// State shared by all views: the login, the latest cluster status and the revision on display.

import { ask, get } from "/page/js/api.js";
import { Live } from "/page/js/live.js";
import { address } from "/page/js/paths.js";
import { h } from "/page/js/dom.js";
import { namedText } from "/page/js/format.js";

/**
 * Dispatches "reload" whenever the data on display may be stale: the feed has connected, resumed or
 * lost changes, or the login has changed. Every view then reads its data again.
 */
class App extends EventTarget {
  constructor() {
    super();
    this.live = new Live();
    /** The latest cluster status (node, leader, term, revision, members …), or null. */
    this.pulse = null;
    /** The response of /v1/login. */
    this.login = { user: null, super: false, csrf: null, possible: false, required: false };
    /** The past revision on display, or null for the current tree. */
    this.asOf = null;
    this.live.addEventListener("pulse", ({ detail }) => {
      this.pulse = detail;
      this.dispatchEvent(new Event("pulse"));
    });
    this.live.addEventListener("gap", () => this.dispatchEvent(new Event("reload")));
    // The server ends the stream when a login expires or is revoked.
    this.live.addEventListener("state", () => {
      if (this.live.state === "lost") this.refreshLogin().catch(() => {});
    });
  }

  get isSignedIn() {
    return this.login.user !== null;
  }

  /** The cluster's name or, if it has none, the start of its id. Empty until a server has sent them. */
  get clusterName() {
    if (!this.pulse?.cluster) return "";
    return namedText(this.pulse.cluster_name) || `cluster ${this.pulse.cluster.slice(0, 8)}`;
  }

  async refreshLogin() {
    this.setLogin(await get("/v1/login"));
  }

  setLogin(login) {
    const changed = login.user !== this.login.user || login.required !== this.login.required;
    this.login = login;
    if (!changed) return;
    this.live.renew();
    this.dispatchEvent(new Event("login"));
    this.dispatchEvent(new Event("reload"));
  }

  setAsOf(revision) {
    if (revision === this.asOf) return;
    this.asOf = revision;
    this.dispatchEvent(new Event("as-of"));
  }

  /**
   * Sends a write with the CSRF token. If authentication fails, it refreshes the login, which may
   * have expired.
   */
  async write(method, path, { query, body, patienceMs } = {}) {
    const headers = this.login.csrf ? { "Coord-Csrf": this.login.csrf } : {};
    try {
      return await ask(method, path, { query, body, headers, patienceMs });
    } catch (problem) {
      if (problem.code === "auth-failed") await this.refreshLogin();
      problem.needsLogin = problem.status === 401;
      throw problem;
    }
  }
}

export const app = new App();

/** The query for a read at the revision on display. Reads are local to the server, so they need no quorum. */
export function readQuery(more = {}) {
  return app.asOf === null ? { level: "stale", ...more } : { revision: app.asOf, ...more };
}

export function go(view, path, query) {
  location.hash = address(view, path, query);
}

/** The address of a znode at the revision on display. */
export function nodeAddress(path, query = {}) {
  return address("tree", path, { at: app.asOf, ...query });
}

/** Shows a brief notification, which screen readers also announce. One with a `button` stays longer. */
export function toast(text, button) {
  const element = h("div.toast", {}, h("span.wrap", {}, text), button);
  button?.addEventListener("click", () => element.remove());
  const toasts = document.getElementById("toasts");
  toasts.append(element);
  while (toasts.children.length > 3) toasts.firstChild.remove();
  setTimeout(() => element.remove(), button ? 20_000 : 6000);
}
