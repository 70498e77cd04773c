// Keeps a value up to date while the browser tab is visible.

import { toError } from "./action";
import { redraw } from "./dom";

const DEFAULT_INTERVAL_MS = 3000;
const MAX_BACKOFF_MS = 15_000;

/** Fetches the value. A streaming loader also calls `publish` with each intermediate value. */
type Loader<T> = (signal: AbortSignal, publish: (value: T) => void) => Promise<T>;

export class Poller<T> {
  /** The latest value. It is kept when a later load fails. */
  value?: T;
  error?: Error;
  private attempt?: AbortController;
  private timer?: number;
  private failures = 0;

  /** Starts polling, and stops when `lifetime` is aborted. */
  constructor(
    private readonly lifetime: AbortSignal,
    private readonly load: Loader<T>,
    private readonly intervalMs = DEFAULT_INTERVAL_MS,
  ) {
    lifetime.addEventListener("abort", () => this.cancel());
    document.addEventListener("visibilitychange", () => void this.refresh(), { signal: lifetime });
    window.addEventListener("online", () => void this.refresh(), { signal: lifetime });
    void this.refresh();
  }

  /** Cancels the current load and starts another. Never rejects; a failure is stored in `error`. */
  async refresh(): Promise<void> {
    this.cancel();
    if (this.lifetime.aborted || document.hidden) return;
    this.attempt = new AbortController();
    const { signal } = this.attempt;
    const publish = (value: T) => {
      if (signal.aborted) return;
      this.value = value;
      this.error = undefined;
      this.failures = 0;
      redraw();
    };
    try {
      publish(await this.load(signal, publish));
    } catch (error) {
      if (signal.aborted) return;
      this.error = toError(error);
      this.failures += 1;
      redraw();
    }
    const delay = this.failures > 0 ? Math.min(500 * 2 ** this.failures, MAX_BACKOFF_MS) : this.intervalMs;
    if (!signal.aborted) this.timer = setTimeout(() => void this.refresh(), delay);
  }

  private cancel(): void {
    this.attempt?.abort();
    clearTimeout(this.timer);
  }
}
