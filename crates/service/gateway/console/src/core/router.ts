// Routes are stored in the URL fragment, as in `#/clusters/dev/logs?pod=default/web`. The query before it names
// the account, so a link within the console must begin with `#`.

/** Stands for the namespace in the route of a cluster-scoped object. */
export const NO_NAMESPACE = "-";

function decodeSegment(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function link(segments: string[], query?: Record<string, string>): string {
  return `#/${segments.map(encodeURIComponent).join("/")}${query ? `?${new URLSearchParams(query).toString()}` : ""}`;
}

export function currentRoute(): { segments: string[]; query: URLSearchParams } {
  const [path = "", query] = location.hash.slice(1).split("?");
  return { segments: path.split("/").filter(Boolean).map(decodeSegment), query: new URLSearchParams(query) };
}

/** Returns the link to a section, or to the home page. It also works on `/device`, which has no routes. */
export function sectionLink(section = ""): string {
  return `${location.pathname === "/" ? "" : "/"}#/${section}`;
}

export function clusterLink(name: string, tab = "overview", query?: Record<string, string>): string {
  return link(["clusters", name, tab], query);
}

/** `kind` includes the API group, as in `Deployment.apps`. */
export function kindLink(cluster: string, kind: string): string {
  return link(["clusters", cluster, "objects", kind]);
}

export function objectLink(
  cluster: string,
  kind: string,
  object: { namespace?: string; name: string },
  view = "overview",
) {
  return link(["clusters", cluster, "objects", kind, object.namespace || NO_NAMESPACE, object.name, view]);
}

export function deployLink(initial?: { cluster?: string; name?: string; image?: string }): string {
  return link(["deploy"], initial);
}

export function rolloutLink({ cluster, name }: { cluster: string; name: string }): string {
  return link(["deploy", cluster, name]);
}

export function appLink({ cluster, name }: { cluster: string; name: string }): string {
  return link(["apps", cluster, name]);
}

export function operatorLink(...segments: string[]): string {
  return link(["operator", ...segments]);
}

export function backupsLink(cluster?: string): string {
  return cluster ? `#/backups/${cluster}` : "#/backups";
}

export function vmLink(name: string, tab = "overview"): string {
  return `#/vms/${name}/${tab}`;
}

export function setTitle(...parts: string[]): void {
  const title = [...parts, "socialweb.computer"].join(" · ");
  if (document.title !== title) document.title = title;
}
