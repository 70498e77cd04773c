// Tracks the progress and failure of an operation that the user started.

import { redraw } from "./dom";

export function toError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

export class Action {
  busy = false;
  error?: Error;

  /** Starts `operation`, unless the previous one is still running. */
  run(operation: () => Promise<unknown>): void {
    if (this.busy) return;
    this.busy = true;
    this.error = undefined;
    operation()
      .catch((error: unknown) => (this.error = toError(error)))
      .finally(() => {
        this.busy = false;
        redraw();
      });
  }
}
