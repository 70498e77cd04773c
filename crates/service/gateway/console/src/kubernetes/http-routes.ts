// Finds the host names at which the server's ingress proxy serves a cluster's HTTPRoutes.

import type { Gateway, HttpRoute } from "./types";

export const HTTP_ROUTE = "HTTPRoute.gateway.networking.k8s.io";
export const ROUTE_GATEWAY = "Gateway.gateway.networking.k8s.io";
const CONTROLLER = "socialweb.computer/gateway";

export interface RouteHost {
  /** Undefined if the route serves every host of the cluster. */
  host?: string;
  isHttps: boolean;
}

function covers(pattern: string, host: string): boolean {
  return pattern === host || (pattern.startsWith("*.") && host.endsWith(pattern.slice(1)));
}

/** Returns the more specific of each pair of names that overlap. */
function intersect(routeHosts: string[], listenerHost: string | undefined): (string | undefined)[] {
  if (routeHosts.length === 0) return [listenerHost];
  if (listenerHost === undefined) return routeHosts;
  return routeHosts.flatMap((host) => {
    if (covers(listenerHost, host)) return [host];
    return covers(host, listenerHost) ? [listenerHost] : [];
  });
}

export function routeHosts({ metadata, spec, status }: HttpRoute, gateways: Gateway[]): RouteHost[] {
  const accepted = (status?.parents ?? []).filter(
    ({ controllerName, conditions }) =>
      controllerName === CONTROLLER && conditions?.some(({ type, status }) => type === "Accepted" && status === "True"),
  );
  return accepted.flatMap(({ parentRef: { namespace = metadata.namespace, name, sectionName, port } }) => {
    const gateway = gateways.find((other) => other.metadata.namespace === namespace && other.metadata.name === name);
    const listeners = (gateway?.spec?.listeners ?? [])
      .filter((listener) => listener.protocol === "HTTP" || listener.protocol === "HTTPS")
      .filter(
        (listener) => (sectionName ?? listener.name) === listener.name && (port ?? listener.port) === listener.port,
      );
    return listeners.flatMap(({ hostname, protocol }) =>
      intersect(spec?.hostnames ?? [], hostname).map((host) => ({ host, isHttps: protocol === "HTTPS" })),
    );
  });
}
