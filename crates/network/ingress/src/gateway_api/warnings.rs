//! The warnings that a client gets when it writes a Gateway or a route which the proxy does not serve as written.

use super::gateway::{ClassSpec, GatewaySpec};
use super::objects::{GROUP, ROUTE_KINDS, Reference, Spec};
use super::route::RouteSpec;
use super::{CLASS_NAME, CONTROLLER_NAME};
use api::ingress::is_host_pattern;
use async_trait::async_trait;
use runtime::BoxError;
use serde_json::Value;

/// Limits the warnings about one object, and the parents that are read for it.
const MAX_WARNINGS: usize = 8;
const MAX_PARENTS_READ: usize = 4;

/// Reads the Gateways and GatewayClasses of one cluster.
#[async_trait]
pub trait GatewayReader: Sync {
    /// Returns an object of a resource in the group `gateway.networking.k8s.io`, or `None` if it does not exist.
    async fn get(&self, resource: &str, namespace: Option<&str>, name: &str) -> Result<Option<Value>, BoxError>;
}

/// Returns the warnings about an object of a resource in the group `gateway.networking.k8s.io`. An object that belongs
/// to another controller gets none. `reader` is used only if the object has a part that is not supported.
pub async fn gateway_warnings(resource: &str, object: &Value, reader: &dyn GatewayReader) -> Vec<String> {
    let spec = &object["spec"];
    let mut warnings = Vec::new();
    if resource == GatewaySpec::NAMES.1 {
        let gateway = GatewaySpec::parse(spec);
        let problems = gateway_problems(&gateway);
        if !problems.is_empty() && may_be_own_class(&gateway.class, reader).await {
            warnings = problems;
        }
    } else if let Some(route) = parse_route(resource, spec) {
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
        let problems = route_problems(&route);
        if !problems.is_empty() && may_have_own_parent(namespace, &route.parents, reader).await {
            warnings = problems;
        }
    }
    warnings.truncate(MAX_WARNINGS);
    warnings
}

fn parse_route(resource: &str, spec: &Value) -> Option<RouteSpec<0>> {
    match ROUTE_KINDS.iter().position(|(_, plural)| *plural == resource)? {
        0 => Some(RouteSpec::of_http_route(spec)),
        index => Some(RouteSpec::of_unsupported_kind(spec, ROUTE_KINDS[index].0)),
    }
}

fn gateway_problems(gateway: &GatewaySpec) -> Vec<String> {
    let listeners = match &gateway.listeners {
        Ok(listeners) => listeners,
        Err(problem) => return vec![format!("the class {CLASS_NAME} does not serve this Gateway: {problem}")],
    };
    let rejected = listeners.iter().enumerate().filter_map(|(index, listener)| {
        Some(format!("the class {CLASS_NAME} does not serve listeners[{index}]: {}", listener.rejection()?))
    });
    rejected.collect()
}

fn route_problems(route: &RouteSpec<0>) -> Vec<String> {
    if let Err(problem) = &route.content {
        return vec![format!("Gateways of the class {CLASS_NAME} do not serve this route: {problem}")];
    }
    let invalid = route.rules().iter().enumerate().filter_map(|(index, rule)| {
        let problem = rule.action.as_ref().err()?;
        Some(format!("on Gateways of the class {CLASS_NAME}, rules[{index}] responds with 500: {problem}"))
    });
    invalid.collect()
}

/// A Gateway that is missing counts, because a client may apply it after its routes. So does one that cannot be read.
async fn may_have_own_parent(namespace: &str, parents: &[Reference], reader: &dyn GatewayReader) -> bool {
    let gateways: Vec<&Reference> = parents.iter().filter(|parent| parent.is_kind(GROUP, "Gateway")).collect();
    for parent in gateways.into_iter().take(MAX_PARENTS_READ) {
        let gateway = read(reader, GatewaySpec::NAMES.1, Some(parent.namespace_or(namespace)), &parent.name).await;
        let Ok(Some(gateway)) = gateway else { return true };
        if may_be_own_class(gateway["spec"]["gatewayClassName"].as_str().unwrap_or_default(), reader).await {
            return true;
        }
    }
    false
}

async fn may_be_own_class(name: &str, reader: &dyn GatewayReader) -> bool {
    match read(reader, ClassSpec::NAMES.1, None, name).await {
        Ok(Some(class)) => class["spec"]["controllerName"] == CONTROLLER_NAME,
        Ok(None) => name == CLASS_NAME,
        Err(_) => true,
    }
}

/// A reference can hold any text, which must not become a part of a storage key.
async fn read(
    reader: &dyn GatewayReader,
    resource: &str,
    namespace: Option<&str>,
    name: &str,
) -> Result<Option<Value>, BoxError> {
    let is_valid = namespace.is_none_or(is_host_pattern) && is_host_pattern(name);
    if is_valid { reader.get(resource, namespace, name).await } else { Ok(None) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each Gateway has the class of its own name.
    struct Objects;

    #[async_trait]
    impl GatewayReader for Objects {
        async fn get(&self, resource: &str, _: Option<&str>, name: &str) -> Result<Option<Value>, BoxError> {
            let spec = match (resource, name) {
                (_, "unreadable") => return Err("the store failed".into()),
                (_, "missing") | ("gatewayclasses", CLASS_NAME) => return Ok(None),
                ("gateways", _) => json!({"gatewayClassName": name}),
                (_, "alias") => json!({"controllerName": CONTROLLER_NAME}),
                _ => json!({"controllerName": "example.com/other"}),
            };
            Ok(Some(json!({"spec": spec})))
        }
    }

    #[tokio::test]
    async fn only_the_routes_of_other_controllers_get_no_warning() {
        let expected = "on Gateways of the class socialweb, rules[1] responds with 500: filters[0]: the filter \
                        \"RequestMirror\" is not supported; remove it";
        for (parents, is_warned) in [
            (json!([{"name": "socialweb"}]), true),
            (json!([{"name": "other"}, {"name": "alias"}]), true),
            (json!([{"name": "missing"}]), true),
            (json!([{"name": "unreadable"}]), true),
            (json!([{"name": "other"}]), false),
            (json!([{"group": "", "kind": "Service", "name": "socialweb"}]), false),
        ] {
            let rules = json!([{}, {"filters": [{"type": "RequestMirror"}]}]);
            let route = json!({"metadata": {"namespace": "default"}, "spec": {"parentRefs": parents, "rules": rules}});
            let warnings = gateway_warnings("httproutes", &route, &Objects).await;
            assert_eq!(warnings, Vec::from_iter(is_warned.then_some(expected)), "{parents}");
        }
    }

    #[tokio::test]
    async fn each_kind_names_its_unsupported_part() {
        let parents = json!([{"name": "socialweb"}]);
        let tcp = json!([{"name": "ssh", "protocol": "TCP", "port": 22}]);
        let backend_tls = json!({
            "gatewayClassName": "socialweb",
            "listeners": [{"name": "http", "protocol": "HTTP", "port": 80}],
            "tls": {"backend": {"clientCertificateRef": {"name": "client"}}},
        });
        let regex = json!([{"matches": [{"path": {"type": "RegularExpression"}}]}]);
        for (resource, spec, expected) in [
            ("httproutes", json!({"parentRefs": parents}), None),
            ("httproutes", json!({"parentRefs": parents, "rules": regex}), Some("RegularExpression paths")),
            ("grpcroutes", json!({"parentRefs": parents}), Some("does not serve GRPCRoutes")),
            ("gateways", json!({"gatewayClassName": "socialweb", "listeners": tcp}), Some("listeners[0]: only HTTP")),
            ("gateways", json!({"gatewayClassName": "other", "listeners": tcp}), None),
            ("gateways", backend_tls, Some("does not serve listeners[0]: TLS to backends")),
            ("referencegrants", json!({}), None),
        ] {
            let warnings = gateway_warnings(resource, &json!({"spec": spec}), &Objects).await;
            assert_eq!(warnings.len(), usize::from(expected.is_some()), "{spec}: {warnings:?}");
            assert!(warnings.iter().zip(expected).all(|(warning, text)| warning.contains(text)), "{warnings:?}");
        }
    }
}
