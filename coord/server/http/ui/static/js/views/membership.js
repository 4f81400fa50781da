// Previews how a membership change affects fault tolerance, using a dry run.

import { app } from "/page/js/app.js";
import { badge } from "/page/js/controls.js";
import { h, patch } from "/page/js/dom.js";
import { icon } from "/page/js/icons.js";
import { forgetEndedLogin } from "/page/js/login.js";
import { Visit } from "/page/js/visit.js";

const ACTIONS = [
  ["remove", "remove"],
  ["add", "add"],
  ["promote", "promote to voter"],
  ["demote", "demote to observer"],
  ["transfer", "transfer leadership to"],
];

export class Membership {
  constructor() {
    this.action = h(
      "select",
      { "aria-label": "Change", onchange: () => this.fill() },
      ACTIONS.map(([key, label]) => h("option", { value: key }, label)),
    );
    this.member = h("select", { "aria-label": "Member", onchange: () => this.ask() });
    this.result = h("div", { role: "status", "aria-live": "polite" });
    this.element = h(
      "div.panel-body",
      {},
      h(
        "div.section-head",
        {},
        this.action,
        this.member,
        h("span.muted.small", {}, "dry run; nothing is changed"),
      ),
      this.result,
    );
    this.cluster = null;
    this.known = "";
    this.visit = new Visit();
  }

  /** Takes the latest cluster status, and refreshes the preview if the members or the leader have changed. */
  renew(cluster) {
    this.cluster = cluster;
    const known = JSON.stringify([
      cluster.members.map(({ id, role, reachable, ready }) => [id, role, reachable, ready]),
      cluster.leader,
      cluster.waiting,
    ]);
    if (known === this.known) return;
    this.known = known;
    this.fill();
  }

  fill() {
    this.visit.cancel("preview");
    const { members, waiting = [] } = this.cluster;
    const next = Math.max(0, ...members.map(({ id }) => id)) + 1;
    const candidates = {
      remove: members.map(({ id }) => id),
      transfer: members.filter(({ role }) => role === "voter").map(({ id }) => id),
      demote: members.filter(({ role }) => role !== "learner").map(({ id }) => id),
      promote: members.filter(({ role }) => role === "learner").map(({ id }) => id),
      add: waiting.length ? waiting.map(({ id }) => id) : [next],
    }[this.action.value];
    const chosen = this.member.value;
    patch(
      this.member,
      candidates.map((id) =>
        h(
          "option",
          { value: id, "data-key": id },
          `server ${id}${id === this.cluster.leader ? " (leader)" : ""}`,
        ),
      ),
    );
    if (candidates.map(String).includes(chosen)) this.member.value = chosen;
    this.member.disabled = !candidates.length;
    if (candidates.length) this.ask();
    else
      patch(
        this.result,
        h("p.muted", {}, "There is no observer to promote. New members join as observers."),
      );
  }

  async ask() {
    const asked = { action: this.action.value, member: Number(this.member.value), dry_run: true };
    let answer;
    try {
      answer = await this.visit.begin("preview").wait(preview(asked));
    } catch (problem) {
      if (!problem.status || problem.status >= 500) this.known = ""; // The next status asks again.
      patch(this.result, h("p.doubt", {}, problem.message));
      return;
    }
    patch(this.result, ...effect(answer));
  }
}

/** Sends a dry run. The server refuses any POST with the cookie of an ended login, which only it can delete. */
async function preview(body) {
  const send = () => app.write("POST", "/v1/cluster/changes", { body });
  try {
    return await send();
  } catch (problem) {
    if (problem.status !== 401 || app.login.csrf) throw problem;
  }
  await forgetEndedLogin();
  return send();
}

function effect({ before, after, remarks, fatal }) {
  const row = (label, strength) =>
    h(
      "tr",
      {},
      h("th", { scope: "row" }, label),
      h("td", {}, seats(strength)),
      h("td.number", {}, strength.voters),
      h("td.number", {}, strength.majority),
      h("td.number", {}, verdict(strength)),
    );
  return [
    h(
      "table",
      {},
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          ["", "", "Voters", "Majority", "Survives"].map((text, at) =>
            h(at > 1 ? "th.number" : "th", { scope: "col" }, text),
          ),
        ),
      ),
      h("tbody", {}, row("now", before), row("after", after)),
    ),
    h(
      "ul",
      {},
      fatal
        ? h("li.bad", {}, badge("refused", "bad"), " this change would stop the cluster")
        : null,
      remarks.map((text) => h("li.choice", {}, h("span.faint", {}, icon("chevron")), text)),
    ),
  ];
}

function verdict({ survives }) {
  if (survives < 0) return h("span.bad", {}, "no majority");
  return h(
    survives === 0 ? "b.doubt" : "b.good",
    {},
    `${survives} more ${survives === 1 ? "failure" : "failures"}`,
  );
}

/** Draws one square per voter, hollow for each failure that the cluster survives. */
function seats({ voters, survives }) {
  const spare = Math.max(0, survives);
  return h(
    "span.survival",
    { "aria-hidden": "true" },
    Array.from({ length: voters }, (_, at) => h(at >= voters - spare ? "i.is-spare" : "i")),
  );
}
