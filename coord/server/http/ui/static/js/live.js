// The page's event stream: changes to expanded znodes, and the cluster's status (the "pulse").
//
// Browsers allow six connections per server, so a page uses one stream and closes it while its tab
// is hidden. An event's id holds the last revision delivered, from which a new stream resumes.

import { urlOf } from "/page/js/api.js";
import { parseResponse } from "/page/js/format.js";

const SILENCE_MS = 12_000;
const PAUSES_MS = [300, 700, 1500, 3000, 5000];
const ADDRESS_MAX = 6000;

/** The API's names for the fields of a stat, in the order in which the feed sends them. */
const STAT = [
  "created_revision",
  "modified_revision",
  "created_ms",
  "modified_ms",
  "version",
  "children_version",
  "acl_version",
  "owner_session",
  "bytes",
  "children",
  "children_revision",
];

function named(numbers) {
  return numbers && Object.fromEntries(STAT.map((name, at) => [name, numbers[at]]));
}

function nameStats(directories) {
  for (const news of Object.values(directories)) {
    news.stat = named(news.stat);
    for (const entry of news.entries) entry[1] = named(entry[1]);
  }
}

/**
 * Dispatches "state" when `state` changes to "opening", "live", "lost" or "hidden". Forwards the feed's
 * "open", "pulse", "changes" and "reset" events with their data as `detail`. Dispatches "gap" when the
 * stream works again after a time without one, or when the server has lost changes. A new stream that
 * only changes the subscription leaves no gap.
 */
export class Live extends EventTarget {
  constructor(url = urlOf("/page/feed")) {
    super();
    this.state = "opening";
    this.token = null;
    this.lostAt = 0;
    this.isAnswering = false;
    this.url = url;
    this.source = null;
    this.wanted = [];
    this.attempts = 0;
    this.timer = 0;
    this.watchdog = 0;
    document.addEventListener("visibilitychange", () => this.onVisibility());
    window.addEventListener("online", () => this.retry());
  }

  /** Subscribes to as many directories as fit in the URL, in the given order, and returns those. */
  follow(directories) {
    const room = [];
    let length = 0;
    for (const path of directories) {
      length += encodeURIComponent(path).length + 5;
      if (length > ADDRESS_MAX) break;
      room.push(path);
    }
    const isSame = room.length === this.wanted.length && room.every((path) => this.wanted.includes(path));
    this.wanted = room;
    if (!isSame && this.state !== "hidden") this.schedule(30);
    return room;
  }

  /** Reconnects a lost stream without waiting for the backoff. */
  retry() {
    if (this.state === "lost") this.schedule(0);
  }

  /** Reopens the stream after a login change, so that it uses the new user's permissions. */
  renew() {
    if (this.state === "live") this.schedule(0);
  }

  schedule(ms) {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.open(), ms);
  }

  open() {
    this.close();
    if (document.hidden) {
      this.become("hidden");
      return;
    }
    const asked = new URLSearchParams(this.wanted.map((path) => ["dir", path]));
    if (this.token !== null) asked.set("since", this.token);
    const source = new EventSource(asked.size ? `${this.url}?${asked}` : this.url);
    this.source = source;
    for (const kind of ["open", "pulse", "changes", "reset"]) {
      source.addEventListener(kind, (event) => this.onMessage(kind, event));
    }
    source.onerror = () => this.onLost();
    this.watch();
  }

  close() {
    clearTimeout(this.watchdog);
    this.source?.close();
    this.source = null;
  }

  watch() {
    clearTimeout(this.watchdog);
    this.watchdog = setTimeout(() => this.onLost(), SILENCE_MS);
  }

  onMessage(kind, event) {
    // Ignore EventSource's built-in "open" event, which has no data.
    if (typeof event.data !== "string") return;
    this.watch();
    const hadGap = this.attempts > 0 || this.state !== "live" || kind === "reset";
    this.attempts = 0;
    if (event.lastEventId) this.token = event.lastEventId;
    const detail = parseResponse(event.data);
    if (kind === "changes") nameStats(detail.dirs);
    this.become("live");
    this.dispatchEvent(new CustomEvent(kind, { detail }));
    if (hadGap) this.dispatchEvent(new Event("gap"));
  }

  onLost() {
    this.close();
    const pause = PAUSES_MS[Math.min(this.attempts, PAUSES_MS.length - 1)];
    this.attempts += 1;
    if (this.state !== "lost") this.lostAt = Date.now();
    // A stream that was working gets one silent retry before the user is warned.
    if (this.attempts > 1 || this.state === "opening") {
      this.become("lost");
      this.probe();
    }
    this.schedule(pause);
  }

  /** Checks /livez, to tell an unreachable server from one that has reached its limit of streams. */
  async probe() {
    const was = this.isAnswering;
    this.isAnswering = await fetch(urlOf("/livez"), { cache: "no-store" }).then(
      (answer) => answer.ok,
      () => false,
    );
    if (was !== this.isAnswering) this.dispatchEvent(new Event("state"));
  }

  onVisibility() {
    if (document.hidden) {
      clearTimeout(this.timer);
      this.close();
      this.become("hidden");
    } else {
      this.become("opening");
      this.schedule(0);
    }
  }

  become(state) {
    if (state === this.state) return;
    this.state = state;
    this.dispatchEvent(new Event("state"));
  }
}
