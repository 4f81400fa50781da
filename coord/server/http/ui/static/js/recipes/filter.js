// Filters the recipes and instances in "Services and locks".

import { sessionName } from "/page/js/format.js";
import { closeness, wordsOf } from "/page/js/matching.js";
import { decoded } from "/page/js/paths.js";
import { absentOf } from "/page/js/recipes/instances.js";
import { sharedLockKind } from "/page/js/recipes/locks.js";

/** How many of a recipe's holders, waiters or members the server has counted but not named. */
export function unlisted({
  holders = [],
  holding = 0,
  waiters = [],
  waiting = 0,
  members = [],
  count = 0,
}) {
  return holding - holders.length + waiting - waiters.length + count - members.length;
}

/** The statuses of a whole recipe. */
function statusesOf({ kind, held, holding, workers, complete }) {
  if (kind === "elections") return [held ? "leader" : "no leader"];
  if (kind === "locks" || kind === "shared-locks") return [held || holding ? "held" : "free"];
  return kind === "partitioners" && complete && !workers.length ? ["no workers"] : [];
}

/**
 * Every word of the text must occur, in any case, in the path, a status, the kind of shared lock, or
 * one holder, waiter, member or partition. The methods return a `closeness`, which is 0 for
 * what does not match.
 */
export class Filter {
  constructor(text) {
    this.words = wordsOf(text);
    /** Entry → closeness. A scan draws after every page, and a partitioner has thousands of rows. */
    this.known = new WeakMap();
  }

  get isEmpty() {
    return !this.words.length;
  }

  ofEntry(entry) {
    if (this.isEmpty) return 1;
    if (this.known.has(entry)) return this.known.get(entry);
    const {
      path,
      holder,
      holders = [],
      waiters = [],
      members = [],
      workers = [],
      partitions = [],
    } = entry;
    const best = [
      this.ofContender(entry, {}),
      ...[holder ?? [], holders, waiters].flat().map((one) => this.ofContender(entry, one)),
      ...[...members, ...workers, ...absentOf(entry)].map((one) => this.ofMember(path, one)),
      ...partitions.map((one) => this.ofPartition(path, one)),
    ].reduce((a, b) => Math.max(a, b));
    this.known.set(entry, best);
    return best;
  }

  /** The names of contenders are sequence numbers, which the page does not show. */
  ofContender(entry, one) {
    const { path, permits } = entry;
    const kind = permits === undefined ? "" : sharedLockKind(permits);
    const session = one.session && sessionName(one.session);
    return this.ofMember(
      path,
      { ...one, name: "" },
      kind,
      ...this.naming(statusesOf(entry)),
      one.client,
      this.words.includes(session) && session,
    );
  }

  ofPartition(path, { name, held, owner }) {
    const status = held === false ? this.naming(["no owner"]) : [];
    return this.ofMember(path, { name }, owner?.name, ...status);
  }

  /**
   * The words of the filter that name one of these statuses. A status matches from its start,
   * because "unhealthy" contains "healthy", and "no leader" contains "leader".
   */
  naming(statuses) {
    return statuses.flatMap((status) =>
      this.words.flatMap((word, at) => {
        const before = this.words[at - 1] === "no" ? "no " : "";
        return status.startsWith(before + word) ? [word] : [];
      }),
    );
  }

  ofMember(path, { name = "", value, encoding, instance, isAbsent }, ...more) {
    if (this.isEmpty) return 1;
    const details = instance
      ? [instance.endpoint, ...instance.tags]
      : [encoding === "utf-8" && value];
    const statuses = instance
      ? [instance.status, !instance.healthy && "unhealthy", instance.backup && "backup"]
      : [isAbsent && "absent"];
    return closeness(this.words, [
      path,
      decoded(path),
      name,
      decoded(name),
      ...details,
      ...this.naming(statuses.filter(Boolean)),
      ...more,
    ]);
  }
}
