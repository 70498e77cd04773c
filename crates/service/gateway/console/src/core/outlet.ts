// Ties the lifetime of a view's state and requests to a key, such as the current route.

import type { Child, View } from "./dom";

export class Outlet {
  private current?: { key: string; view: View; lifetime: AbortController };

  constructor(parent?: AbortSignal) {
    parent?.addEventListener("abort", () => this.clear());
  }

  /** Renders the view for `key`. If the key has changed, aborts the previous view and calls `create`. */
  render(key: string, create: (lifetime: AbortSignal) => View): Child {
    if (this.current?.key !== key) {
      this.clear();
      const lifetime = new AbortController();
      this.current = { key, lifetime, view: create(lifetime.signal) };
    }
    return this.current.view();
  }

  clear(): void {
    this.current?.lifetime.abort();
    this.current = undefined;
  }
}
