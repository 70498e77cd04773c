// Selects the pages that the dialog for a new share link suggests.

interface Page {
  url?: string;
  hasPrivateUrl?: boolean;
}

/**
 * Returns the URLs that need a link, the default first. A URL that is private by itself opens only to a link for its
 * host name, so a private cluster does not default to one while it has another.
 */
export function linkPages(apps: Page[], isClusterPrivate: boolean): string[] {
  const privateApps = apps.filter((app) => app.hasPrivateUrl);
  const otherApps = isClusterPrivate ? apps.filter((app) => !app.hasPrivateUrl) : [];
  return [...otherApps, ...privateApps].flatMap(({ url }) => url ?? []);
}
