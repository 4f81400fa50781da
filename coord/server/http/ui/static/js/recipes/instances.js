// The Services panel, which lists and drains instances.

import { app, toast } from "/page/js/app.js";
import { badge } from "/page/js/controls.js";
import { openDialog, withRemedies } from "/page/js/dialogs.js";
import { h } from "/page/js/dom.js";
import {
  count,
  counted,
  decodedElement,
  namedText,
  pathElement,
  sessionName,
  shownName,
  when,
} from "/page/js/format.js";
import { signIn } from "/page/js/login.js";
import { ranked } from "/page/js/matching.js";
import { escaped } from "/page/js/paths.js";
import { groupRows, treeLink, rowButton, tablePanel, word } from "/page/js/recipes/parts.js";
import { Visit } from "/page/js/visit.js";

const INSTANCES_SHOWN = 12;
/** Badge colours by status, in display order. A "member" is a group member without an instance record. */
const TONES = { unhealthy: "bad", draining: "doubt", healthy: "good", member: "" };

/** One row per instance that passes the filter. `expanded` holds the services whose instances are all shown. */
export function servicesPanel(title, entries, { filter, expanded, allowed, toggle, renew }) {
  const rows = entries.flatMap((entry) => {
    const all = instanceRows({ ...entry, allowed: allowed.get(entry.path) }, filter, renew);
    const isOpen = expanded.has(entry.path);
    const shown = (isOpen ? all : all.slice(0, INSTANCES_SHOWN)).map(({ name, make }) => [
      `/${name}`,
      make(),
    ]);
    const more = all.length > INSTANCES_SHOWN;
    const label = isOpen ? "Show fewer" : `Show ${count(all.length - INSTANCES_SHOWN)} more`;
    const button = rowButton(`more ${entry.path}`, label, null, () => toggle(entry.path));
    if (more) shown.push(["more", h("td", { colspan: 5 }, button)]);
    if (!shown.length) shown.push(["none", h("td.faint", { colspan: 5 }, "no instances")]);
    return groupRows(
      entry.path,
      [treeLink(entry.path), h("div.muted.small", {}, summary(entry))],
      shown,
    );
  });
  return tablePanel(
    title,
    [
      ["Path", "w-15"],
      ["Instance", "w-25"],
      ["Status", "w-15"],
      ["Weight and tags", "w-15"],
      ["Last failed check", "w-rest"],
      ["Action", "w-action"],
    ],
    rows,
    entries.length,
  );
}

const isHealthy = (one) => one.instance?.status === "healthy";
/** An operator drains an instance by its id, or together with all others at its address. */
const drainNames = (id, instance) => (instance ? [id, `@${instance.endpoint}`] : [id]);
const drainsOf = (service, id, instance) =>
  drainNames(id, instance).filter((name) => service.drained.includes(name));
const coveredBy = (service, name) =>
  service.members.filter((one) => drainNames(one.name, one.instance).includes(name));
const way = (id, name) => (name === id ? "its id" : "its address");

function summary({ members: found, count: number }) {
  const healthy = found.filter(isHealthy).length;
  const hasInstances = found.some((one) => one.instance);
  const listed = hasInstances
    ? `${count(healthy)} of ${count(found.length)} healthy`
    : counted(number, "member");
  return number > found.length ? `${listed}, ${count(number - found.length)} not listed` : listed;
}

/** The drains that cover no listed member, as { name, isAbsent }. */
export function absentOf({ members = [], drained = [] }) {
  const names = new Set(members.flatMap((one) => drainNames(one.name, one.instance)));
  return drained.filter((name) => !names.has(name)).map((name) => ({ name, isAbsent: true }));
}

/** Returns { name, make } per row, where `make` builds its cells. The closest matches come first, and then what needs attention. */
function instanceRows(service, filter, renew) {
  const { path, members } = service;
  const rank = (one) => Object.keys(TONES).indexOf(one.instance?.status ?? "member");
  const absent = (name) => [
    h("td", {}, h("bdi", {}, shownName(name))),
    h("td", { colspan: 3 }, badge("absent"), h("span.muted.small", {}, " drained by an operator")),
    drainCell(service, name, null, renew),
  ];
  const rows = [
    ...members
      .toSorted((a, b) => rank(a) - rank(b))
      .map((one) => ({ ...one, make: () => instanceCells(service, one, renew) })),
    ...absentOf(service).map((one) => ({ ...one, make: () => absent(one.name) })),
  ];
  return ranked(rows, (row) => filter.ofMember(path, row));
}

function instanceCells(service, one, renew) {
  const { name, instance } = one;
  const status = instance?.status ?? "member";
  const detail = instance ? instance.endpoint !== name && instance.endpoint : word(one);
  const ways = drainsOf(service, name, instance).map((it) => way(name, it));
  const notes = [
    ways.length && "by operator",
    ways.includes("its address") && `by ${ways.join(" and ")}`,
    status === "draining" && !instance.healthy && "unhealthy",
    instance?.backup && "backup",
  ].filter(Boolean);
  const title = `session ${sessionName(one.session)}${one.client ? ` (${namedText(one.client)})` : ""}`;
  const first = h(
    "td",
    { title },
    h("bdi", {}, shownName(name)),
    decodedElement(name),
    detail ? h("span.muted", {}, " ", detail) : null,
  );
  return [
    first,
    h("td", {}, badge(status, TONES[status]), " ", h("span.muted.small", {}, notes.join(", "))),
    h(
      "td",
      {},
      instance
        ? [String(instance.weight), " ", h("span.muted", {}, shownName(instance.tags.join(", ")))]
        : null,
    ),
    h(
      "td",
      {},
      instance?.failure ? h("bdi", {}, shownName(instance.failure)) : null,
      instance?.failure_ms ? h("div.muted.small", {}, when(instance.failure_ms)) : null,
    ),
    drainCell(service, name, instance, renew),
  ];
}

/** A Drain button, or an Undrain button per drain. Draining a member that is not an instance has no effect. */
function drainCell(service, id, instance, renew) {
  const drains = drainsOf(service, id, instance);
  if (!instance && !drains.length) return h("td");
  if (!service.allowed.includes(drains.length ? "delete_children" : "create_children"))
    return h("td");
  const [verb, dialog] = drains.length ? ["Undrain", undraining] : ["Drain", draining];
  const button = (name, at) => {
    const label = `${verb} ${namedText(name)}`;
    const open = () => {
      if (!app.isSignedIn) return signIn();
      const present = async (visit) => {
        const { drained } = await visit.get(`/v1/services${escaped(service.path)}`);
        return `${namedText(name)} ${drained.includes(name) ? "is drained" : "has no drain"}.`;
      };
      const opened = openDialog({ title: label, action: verb, present, ...dialog(service, name) });
      opened.dialog.addEventListener("close", () => renew(service.path));
      opened.button.focus();
    };
    return rowButton(
      `drain ${at} ${service.path}/${id}`,
      name === id ? verb : `${verb} address`,
      label,
      open,
    );
  };
  return h("td", {}, h("div.row-buttons", {}, (drains.length ? drains : [id]).map(button)));
}

const named = (service, name) => [
  h("b", {}, h("bdi", {}, shownName(name))),
  " of ",
  pathElement(service.path),
];

/** Whether no other listed instance is healthy. */
function isLastHealthy(service, name) {
  const healthy = service.members.filter(isHealthy);
  return healthy.length === 1 && healthy[0].name === name;
}

const listsAll = (service) => service.count === service.members.length;

function draining(service, name) {
  const isLast = listsAll(service) && isLastHealthy(service, name);
  let isWarned = isLast;
  const insist = ({ target }) => {
    isWarned = true;
    target.form.requestSubmit();
  };
  return {
    tone: isLast ? "danger" : "primary",
    body: [
      h(
        "p.wrap",
        {},
        named(service, name),
        " keeps running but gets no new requests, even after a restart, until you undrain it.",
      ),
      isLast ? h("p.bad", { role: "alert" }, "This is the service's last healthy instance.") : null,
    ],
    submit: async (visit) => {
      // The other instances may have failed or been drained since the row was read.
      const url = `/v1/services${escaped(service.path)}`;
      const now = isWarned ? null : await visit.get(url, { all: true });
      if (now && isLastHealthy(now, name))
        throw withRemedies(
          `This ${listsAll(now) ? "is now" : "may be"} the service's last healthy instance. It has not been drained.`,
          { "Drain anyway": insist },
        );
      const { changed } = await app.write("POST", `/v1/drains${escaped(service.path)}`, {
        body: { name },
      });
      toast(changed ? `Drained ${namedText(name)}.` : `${namedText(name)} was already drained.`);
    },
  };
}

function undraining(service, name) {
  const effect = (one) => {
    const other = drainsOf(service, one.name, one.instance).find((it) => it !== name);
    const text = other
      ? ` stays drained by ${way(one.name, other)}.`
      : " gets requests again while it is healthy, unless it has asked to be drained itself.";
    return h("li.wrap", {}, h("b", {}, h("bdi", {}, shownName(one.name))), text);
  };
  const covered = coveredBy(service, name);
  const unlisted = service.count > service.members.length;
  return {
    body: [
      h("p.wrap", {}, "This removes the drain of ", named(service, name), "."),
      covered.length
        ? h("ul", {}, covered.map(effect))
        : !unlisted && h("p", {}, "No registered instance is affected."),
      unlisted && h("p.muted", {}, "It may also affect instances that are not listed."),
    ],
    submit: async () => {
      const { changed } = await app.write("DELETE", `/v1/drains${escaped(service.path)}`, {
        query: { name },
      });
      const done = changed
        ? `Removed the drain of ${namedText(name)}.`
        : `The drain of ${namedText(name)} was already removed.`;
      // Only the present state shows the other drains, including those that instances asked for.
      // The notification is due even if the dialog closes first.
      const now = await new Visit()
        .get(`/v1/services${escaped(service.path)}`, { all: true })
        .catch(() => ({ members: [] }));
      const still = coveredBy(now, name).filter((one) => one.instance?.status === "draining");
      toast(
        still.length
          ? `${done} Still draining: ${still.map((one) => namedText(one.name)).join(", ")}.`
          : done,
      );
    },
  };
}
