// Loads the bundles that are not part of the first page load.

import { Poller } from "./poller";

/** The longest delay of a timer. A loaded module never changes. */
const NEVER_MS = 2 ** 31 - 1;

const styleSheets = new Map<string, Promise<unknown>>();

export function loadStyleSheet(href: string): Promise<unknown> {
  const loaded =
    styleSheets.get(href) ??
    new Promise((onload, onerror) => {
      document.head.append(Object.assign(document.createElement("link"), { rel: "stylesheet", href, onload, onerror }));
    });
  styleSheets.set(href, loaded);
  return loaded;
}

/** Browsers cache a failed import, so only a reload repairs it. */
export function explainLoadFailure(subject: string): () => never {
  return () => {
    throw new Error(`The ${subject} could not be loaded. Reload the page.`);
  };
}

/** Starts loading a bundle. `whenLoaded` renders the result. */
export function loadBundle<T>(lifetime: AbortSignal, subject: string, load: () => Promise<T>): Poller<T> {
  return new Poller(lifetime, () => load().catch(explainLoadFailure(subject)), NEVER_MS);
}
