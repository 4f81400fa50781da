// The Sessions view: open and ended sessions, with their ephemeral znodes, watches and timelines.

import { go } from "/page/js/app.js";
import { badge, empty, panel, problemBox, sessionLink, table } from "/page/js/controls.js";
import { debounced, h, replace, setText } from "/page/js/dom.js";
import { count, duration, sessionName, when } from "/page/js/format.js";
import { closeness, ranked, wordsOf } from "/page/js/matching.js";
import { ROOT } from "/page/js/paths.js";
import { recalled, remember } from "/page/js/view_state.js";
import { PollingView } from "/page/js/views/polling.js";
import { clientName, REASONS, sessionPanels } from "/page/js/views/session.js";

const PAGE = 200;
const SCANNED_AT_ONCE = 1000;
const TYPING_MS = 250;
const REST_TIMES = 10;
/** How much of a session's details must be in sight, in pixels. */
const SIGHT = 240;

export class SessionsView extends PollingView {
  constructor() {
    super("Sessions", 2000);
    // For each list, where each further page starts: after a session or, with a filter, at a position.
    this.cursors = { open: [], ended: [] };
    this.words = [];
    const filterSoon = debounced(TYPING_MS, () => {
      this.readFilter();
      this.refresh();
    });
    this.input = h("input", {
      type: "search",
      "aria-label": "Filter",
      placeholder: "Filter by client, address, id or reason",
      oninput: () => {
        this.remember();
        filterSoon();
      },
    });
    this.summary = h("span.muted");
    // Choosing the selected session again does not change the address.
    this.body = h("div.stack", {
      onclick: ({ target }) => target.closest("tr.is-selected") && this.reveal(),
    });
    replace(
      this.element,
      h(
        "div.page-head.filtered",
        {},
        h("h1", {}, "Sessions"),
        this.summary,
        h("span.grow"),
        this.input,
      ),
      this.body,
    );
  }

  show(target, visit) {
    this.input.value = recalled("sessions", ROOT).filter ?? this.input.value;
    this.remember();
    this.readFilter();
    return super.show(target, visit);
  }

  remember() {
    remember("sessions", ROOT, { filter: this.input.value });
  }

  /** Takes the filter from its field. A new filter starts at the first page. */
  readFilter() {
    const words = wordsOf(this.input.value);
    if (words.join(" ") !== this.words.join(" ")) this.cursors = { open: [], ended: [] };
    this.words = words;
  }

  /** Polls less often with a filter, which reads all sessions. */
  restAfter(ms) {
    return Math.max(this.everyMs, this.words.length ? REST_TIMES * ms : 0);
  }

  /** The current page of a list. A filter ranks the matches of all the server's pages. */
  async read(list, route, visit) {
    const after = this.cursors[list].at(-1) ?? 0;
    if (!this.words.length) return visit.get(route, { limit: PAGE, after });
    const all = [];
    let page = { more: true, next: 0 };
    while (page.more) {
      page = await visit.get(route, { limit: SCANNED_AT_ONCE, after: page.next });
      all.push(...page.sessions);
    }
    const found = ranked(all, (one) => closenessOf(one, this.words));
    const next = after + PAGE;
    return {
      total: page.total,
      sessions: found.slice(after, next),
      more: found.length > next,
      next,
      isFiltered: true,
    };
  }

  turn(list, cursors) {
    this.cursors[list] = cursors;
    this.element.querySelector(`.tall.is-${list}`)?.scrollTo(0, 0);
    this.refresh();
  }

  pager(list, { more, next }) {
    const cursors = this.cursors[list];
    if (!more && !cursors.length) return null;
    const button = (label, isEnabled, to) =>
      h(
        "button.small",
        { type: "button", disabled: !isEnabled, onclick: () => this.turn(list, to) },
        label,
      );
    return h(
      "p.empty.small",
      {},
      button("Previous", cursors.length > 0, cursors.slice(0, -1)),
      ` Page ${cursors.length + 1} `,
      button("Next", more, [...cursors, next]),
    );
  }

  async ask({ path }, visit) {
    const name = path.slice(1);
    const [open, ended, chosen] = await Promise.all([
      this.read("open", "/v1/sessions", visit),
      this.read("ended", "/v1/sessions/ended", visit),
      name
        ? visit.get(`/v1/sessions/${encodeURIComponent(name)}`).then(
            (one) => ({ one }),
            (problem) => (problem.isMissing ? {} : { problem }),
          )
        : {},
    ]);
    return { open, ended, name, ...chosen };
  }

  render() {
    super.render();
    const name = this.answer?.name;
    if (name && name !== this.revealed) this.reveal();
    this.revealed = name;
  }

  /** Scrolls to the details, which a narrow screen has below the lists. */
  reveal() {
    const details = this.element.querySelector(".session-details");
    if (!details) return;
    const [{ top }, page] = [details.getBoundingClientRect(), this.element.getBoundingClientRect()];
    if (top < page.top || top > page.bottom - SIGHT) details.scrollIntoView();
  }

  forget() {
    setText(this.summary, "");
    super.forget();
  }

  details({ name, one, problem }) {
    const wanted = this.target.path.slice(1);
    if (!wanted)
      return panel(
        "Session details",
        empty("Select a session.", "Its ephemeral znodes, watches and timeline appear here."),
      );
    if (name !== wanted)
      return panel(
        "Session details",
        empty(this.problem ? "The session could not be loaded." : "Loading…"),
      );
    return problem ? panel(`Session ${name}`, problemBox(problem)) : sessionPanels(name, one);
  }

  draw(answer) {
    const { open, ended, name, one } = answer;
    const chosen = name === this.target.path.slice(1) ? one?.session : null;
    const row = ({ session }, cells) => ({
      key: session,
      cells: [sessionLink(session), ...cells],
      isSelected: session === chosen,
      open: () => go("sessions", `/${sessionName(session)}`),
    });
    const seen = (list, { sessions, more }) =>
      `${more ? "more than " : ""}${count(this.cursors[list].length * PAGE + sessions.length)}`;
    const opened = open.isFiltered
      ? `Matching: ${seen("open", open)} of ${count(open.total)}`
      : count(open.total);
    setText(this.summary, `${opened} open, ${seen("ended", ended)} ended in the last ten minutes`);
    return [
      h(
        "div.columns.is-wide-first",
        {},
        h(
          "div.stack",
          {},
          openPanel(open, row, this.pager("open", open)),
          endedPanel(ended, row, this.pager("ended", ended)),
        ),
        h("div.stack.session-details", { "data-key": this.target.path }, this.details(answer)),
      ),
    ];
  }
}

/** Every word must occur in the session's id, client name, address or reason for ending. */
function closenessOf({ session, client, address: from, reason }, words) {
  const decimal = words.find((word) => word === String(session));
  return closeness(words, [sessionName(session), decimal, client, from, REASONS[reason]?.[0]]);
}

function openPanel({ sessions, isFiltered }, row, pager) {
  const headings = [
    ["Session"],
    ["Client"],
    ["Address"],
    ["Opened"],
    ["Timeout", "number"],
    ["Ephemerals", "number"],
  ];
  const rows = sessions.map((one) =>
    row(one, [
      [clientName(one), " ", one.here ? badge("here", "accent") : null],
      h("span.mono", {}, one.address),
      when(one.opened_ms),
      duration(one.timeout_ms),
      one.ephemerals || "",
    ]),
  );
  const body = rows.length
    ? table("Open sessions", headings, rows)
    : empty(isFiltered ? "No open session matches." : "No session is open.");
  return panel(
    "Open",
    [h("div.tall.is-open", {}, body), pager],
    h("span.muted.small", {}, "here: attached to this server"),
  );
}

function endedPanel({ sessions, isFiltered }, row, pager) {
  const headings = [["Session"], ["Reason"], ["Time"], ["Client"], ["Address"]];
  const rows = sessions.map((one) =>
    row(one, [
      badge(...(REASONS[one.reason] ?? [one.reason])),
      when(one.ended_ms),
      clientName(one),
      h("span.mono", {}, one.address),
    ]),
  );
  const none = pager
    ? "No older sessions are kept."
    : "No session has ended in the last ten minutes.";
  const body = rows.length
    ? table("Ended sessions", headings, rows)
    : empty(isFiltered ? "No ended session matches." : none);
  return panel("Recently ended", [h("div.tall.is-ended", {}, body), pager]);
}
