//! Parses the paths and queries of the requests that the API server sends over the *tunnel*, a connection that the node
//! keeps open.

use crate::kubelet::Endpoint;
use serde::de::DeserializeOwned;

/// The Pod or container that a request addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) uid: String,
    /// Empty for a request about the whole Pod.
    pub(super) container: String,
}

/// An endpoint of the tunnel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Health,
    /// Writes the cached data of all persistent volumes to their disks.
    Flush,
    /// Announces that a volume of the cluster has been expanded.
    CheckSizes,
    /// Prepares the node for its suspension.
    Freeze,
    /// Lets frozen containers run again.
    Thaw,
    /// Makes the node open another tunnel.
    Handover,
    Stats,
    /// The kubelet's metrics and stats, for `nodes/proxy`.
    Kubelet(Endpoint),
    Logs(Target),
    Exec(Target),
    Attach(Target),
    PortForward(Target),
    /// The digests of the values with which the containers have started. They must not be below `kubelet`.
    StartDigests(Target),
}

/// Returns the route of a path, or `None` if it is unknown.
pub(super) fn parse_route(path: &str) -> Option<Route> {
    let segments: Vec<String> = path.trim_start_matches('/').split('/').map(percent_decode).collect::<Option<_>>()?;
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let target = |namespace: &str, pod: &str, uid: &str, container: &str| Target {
        namespace: namespace.to_owned(),
        pod: pod.to_owned(),
        uid: uid.to_owned(),
        container: container.to_owned(),
    };
    match segments.as_slice() {
        // Kubelet endpoints have their own prefix, because any user of `nodes/proxy` can reach them.
        ["healthz"] | ["kubelet", "healthz"] => Some(Route::Health),
        ["stats"] | ["kubelet", "usage"] => Some(Route::Stats),
        ["kubelet", ..] => Endpoint::from_path(path.strip_prefix("/kubelet")?).map(Route::Kubelet),
        ["flush"] => Some(Route::Flush),
        ["check-sizes"] => Some(Route::CheckSizes),
        ["freeze"] => Some(Route::Freeze),
        ["thaw"] => Some(Route::Thaw),
        ["handover"] => Some(Route::Handover),
        ["logs", namespace, pod, uid, container] => Some(Route::Logs(target(namespace, pod, uid, container))),
        ["exec", namespace, pod, uid, container] => Some(Route::Exec(target(namespace, pod, uid, container))),
        ["attach", namespace, pod, uid, container] => Some(Route::Attach(target(namespace, pod, uid, container))),
        ["portforward", namespace, pod, uid] => Some(Route::PortForward(target(namespace, pod, uid, ""))),
        ["start-digests", namespace, pod, uid] => Some(Route::StartDigests(target(namespace, pod, uid, ""))),
        _ => None,
    }
}

/// Returns the percent-decoded value of a query parameter.
pub(super) fn query_parameter(query: Option<&str>, name: &str) -> Option<String> {
    query?.split('&').find_map(|pair| {
        let (key, value) = pair.split_once('=')?;
        if key == name { percent_decode(value) } else { None }
    })
}

/// Parses the JSON in the `options` parameter. Returns the default if it is absent.
pub(super) fn parse_options<T: DeserializeOwned + Default>(query: Option<&str>) -> Result<T, String> {
    match query_parameter(query, "options") {
        Some(text) => serde_json::from_str(&text).map_err(|error| format!("bad options: {error}")),
        None => Ok(T::default()),
    }
}

fn percent_decode(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte == b'%' {
            let hex_digit = |byte: u8| char::from(byte).to_digit(16);
            let value = hex_digit(rest.next()?)? * 16 + hex_digit(rest.next()?)?;
            bytes.push(u8::try_from(value).ok()?);
        } else {
            bytes.push(byte);
        }
    }
    String::from_utf8(bytes).ok()
}
