// Filters the recipes and instances in "Services and locks".

import { decoded } from "/page/js/paths.js";
import { sharedLockKind } from "/page/js/recipes/locks.js";

/** Every word of the text must occur, in any case, in the path, the kind of shared lock, or one holder, waiter, member or partition. */
export class Filter {
  constructor(text) {
    this.words = text.toLowerCase().split(/\s+/).filter(Boolean);
  }

  get isEmpty() {
    return !this.words.length;
  }

  passes({ path, permits, holder, holders = [], waiters = [], members = [], drained = [], workers = [], partitions = [] }) {
    const label = permits === undefined ? path : `${path}\n${sharedLockKind(permits)}`;
    if (this.passesMember(label, {})) return true;
    if (partitions.some((one) => this.passesPartition(path, one))) return true;
    const named = drained.map((name) => ({ name }));
    // The names of contenders are sequence numbers, which the page does not show.
    const contenders = [holder ?? [], holders, waiters].flat().map((one) => ({ ...one, name: "" }));
    return [...contenders, ...members, ...workers, ...named].some((one) => this.passesMember(label, one));
  }

  passesPartition(path, { name, owner }) {
    return this.passesMember(path, { name, client: owner?.name });
  }

  passesMember(path, { name, client, value, encoding, instance }) {
    const details = instance ? [instance.endpoint, ...instance.tags] : [encoding === "utf-8" ? value : ""];
    const text = [path, decoded(path), name, decoded(name ?? ""), client, ...details].join("\n").toLowerCase();
    // A status matches from its start, because "unhealthy" contains "healthy".
    return this.words.every((word) => text.includes(word) || instance?.status.startsWith(word));
  }
}
