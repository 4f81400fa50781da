// Keeps late replies out of views that the user has left.
//
// A visit lasts while one view, znode, tab or dialog is on display. Views wait for replies only
// through their visit. Once it has ended, those promises never settle, so neither the code after an
// `await` nor its error handler runs, and no view has to check whether it is still wanted.

import { app } from "/page/js/app.js";

export class Visit {
  #controller = new AbortController();
  #parts = new Map();

  get isOver() {
    return this.#controller.signal.aborted;
  }

  /** Begins a visit that ends with this one, or when another of the same name begins. */
  begin(name) {
    this.cancel(name);
    const part = new Visit();
    if (this.isOver) part.end();
    else this.#parts.set(name, part);
    return part;
  }

  cancel(name) {
    this.#parts.get(name)?.end();
    this.#parts.delete(name);
  }

  end() {
    this.#controller.abort();
    for (const name of this.#parts.keys()) this.cancel(name);
  }

  /** Settles as `promise` does, unless the visit has ended by then. */
  wait(promise) {
    return new Promise((resolve, reject) => {
      promise.then(
        (value) => this.isOver || resolve(value),
        (error) => this.isOver || reject(error),
      );
    });
  }

  sleep(ms) {
    return this.wait(new Promise((resolve) => setTimeout(resolve, ms)));
  }

  /** A GET request, which is aborted when the visit ends. `options` are those of `ask`. */
  get(path, query, options = {}) {
    return this.wait(app.ask("GET", path, { ...options, query, signal: this.#controller.signal }));
  }
}
