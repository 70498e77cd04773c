//! Classifies the annotations of other Ingress controllers, which this one ignores.
//!
//! If an ignored annotation restricts access, serving the Ingress would publish what its author meant to protect. Such
//! an Ingress still takes part in routing, so that no broader rule serves its paths, and its requests are refused.

use crate::proxy::SUPPORTED_ANNOTATIONS;
use k8s_openapi::api::networking::v1::Ingress;

/// The prefixes of other controllers' annotations, each including its subdomains. The first covers ingress-nginx,
/// Traefik and the controllers of AWS and Azure.
const CONTROLLER_DOMAINS: [&str; 18] = [
    "ingress.kubernetes.io",
    "apisix.apache.org",
    "appprotect.f5.com",
    "haproxy-ingress.github.io",
    "haproxy.com",
    "haproxy.org",
    "haproxy.router.openshift.io",
    "higress.io",
    "ingress.cilium.io",
    "ingress.citrix.com",
    "ingress.pomerium.io",
    "k8s.ngrok.com",
    "konghq.com",
    "nginx.com",
    "nginx.org",
    "projectcontour.io",
    "traefik.io",
    "zalando.org",
];

/// Words in the names of annotations that list the admitted client addresses.
const ALLOW_LIST_WORDS: [&str; 4] = ["whitelist", "allowlist", "allow-list", "inbound-cidrs"];

/// Words in the names of the other annotations that restrict access.
const RESTRICTING_WORDS: [&[&str]; 5] = [
    // Authentication.
    &["auth", "jwt", "oidc", "allowed_", "allow_any"],
    // Client certificates.
    &["client-ca", "tls.options", "tls_downstream"],
    // Client addresses.
    &["blacklist", "blocklist", "denylist", "deny-list", "source-range", "security-groups", "use-private-ip"],
    // Web application firewalls.
    &["waf", "modsecurity", "app-protect"],
    // Configuration that can do any of the above.
    &[
        "snippet",
        "middleware",
        "plugin",
        "modules",
        "policy",
        "policies",
        "config-backend",
        "conditions.",
        "route-acl",
        "skipper-filter",
        "skipper-predicate",
        "skipper-routes",
    ],
];

/// Names that contain one of the words, but admit every client.
const HARMLESS_NAMES: [&str; 5] =
    ["limit-whitelist", "limit-allowlist", "ssl-policy", "lb-policy", "service-external-traffic-policy"];

/// Returns the name after the prefix, if the annotation is another controller's and has no effect here.
pub(crate) fn ignored_name(key: &str) -> Option<&str> {
    let (prefix, name) = key.split_once('/')?;
    let is_in = |domain: &&str| prefix.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    let is_supported = key == api::access::AUTH_ANNOTATION || SUPPORTED_ANNOTATIONS.contains(&key);
    (CONTROLLER_DOMAINS.iter().any(is_in) && !is_supported).then_some(name)
}

/// Whether an annotation is ignored here, and may make its own controller refuse some clients.
pub(crate) fn restricts_access(key: &str, value: &str) -> bool {
    let Some(name) = ignored_name(key).map(str::to_ascii_lowercase) else { return false };
    let value = value.trim();
    let is_disabled = ["", "false", "off", "none"].iter().any(|disabled| value.eq_ignore_ascii_case(disabled));
    if is_disabled || HARMLESS_NAMES.contains(&name.as_str()) {
        return false;
    }
    if ALLOW_LIST_WORDS.iter().any(|word| name.contains(word)) {
        return !value.split([',', ' ']).any(|range| range == "0.0.0.0/0");
    }
    let is_internal_load_balancer = name == "scheme" && value == "internal";
    is_internal_load_balancer || RESTRICTING_WORDS.iter().copied().flatten().any(|word| name.contains(word))
}

/// Whether an Ingress has an ignored annotation that restricts access.
pub(crate) fn is_restricted(ingress: &Ingress) -> bool {
    ingress.metadata.annotations.iter().flatten().any(|(key, value)| restricts_access(key, value))
}

/// Explains that an Ingress is not served because of these annotations.
pub(crate) fn not_served_message(keys: &str) -> String {
    format!(
        "this Ingress is not served, because the built-in controller cannot enforce {keys}, which may restrict access; \
         remove that to publish it to everyone, or install the controller that enforces it and use its class"
    )
}

/// Whether a path of a restricted Ingress may cover a request in its own controller. If so, returns the length of the
/// matching prefix.
///
/// Other controllers match plain string prefixes, globs or regular expressions, some without regard to case. The path
/// therefore covers every request that starts with its literal beginning.
pub(crate) fn covered_prefix(path: &str, path_type: &str, request_path: &str) -> Option<usize> {
    let literal = match path.find(['(', '[', '|', '\\', '^', '$', '*', '+', '?', '{']) {
        None if path_type != "ImplementationSpecific" => return None,
        None => path,
        // The character before a quantifier is optional, or is a wildcard.
        Some(end) if path[end..].starts_with(['*', '+', '?', '{']) => {
            &path[..path[..end].char_indices().next_back().map_or(0, |(start, _)| start)]
        }
        Some(end) => &path[..end],
    };
    let beginning = request_path.get(..literal.len())?;
    beginning.eq_ignore_ascii_case(literal).then(|| literal.trim_end_matches('/').len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_annotations_that_may_refuse_clients_restrict_access() {
        for (key, value, expected) in [
            ("nginx.ingress.kubernetes.io/auth-url", "https://sso.example/check", true),
            ("nginx.ingress.kubernetes.io/auth-tls-secret", "default/ca", true),
            ("nginx.ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8", true),
            ("nginx.ingress.kubernetes.io/denylist-source-range", "0.0.0.0/0", true),
            ("nginx.ingress.kubernetes.io/server-snippet", "deny all;", true),
            ("nginx.org/basic-auth-secret", "staff", true),
            ("traefik.ingress.kubernetes.io/router.middlewares", "default-sso@kubernetescrd", true),
            ("traefik.ingress.kubernetes.io/router.tls.options", "default-mtls@kubernetescrd", true),
            ("haproxy.org/allow-list", "192.0.2.0/24", true),
            ("haproxy-ingress.github.io/oauth", "oauth2_proxy", true),
            ("konghq.com/plugins", "key-auth", true),
            ("alb.ingress.kubernetes.io/inbound-cidrs", "192.0.2.0/24", true),
            ("alb.ingress.kubernetes.io/mutual-authentication", "[]", true),
            ("alb.ingress.kubernetes.io/scheme", "internal", true),
            ("alb.ingress.kubernetes.io/scheme", "internet-facing", false),
            ("alb.ingress.kubernetes.io/auth-type", "none", false),
            ("alb.ingress.kubernetes.io/ssl-policy", "ELBSecurityPolicy-2016-08", false),
            ("nginx.ingress.kubernetes.io/whitelist-source-range", "0.0.0.0/0, ::/0", false),
            ("nginx.ingress.kubernetes.io/enable-global-auth", "false", false),
            ("nginx.ingress.kubernetes.io/cors-allow-origin", "https://example.com", false),
            ("nginx.ingress.kubernetes.io/proxy-body-size", "8m", false),
            ("nginx.ingress.kubernetes.io/ssl-redirect", "true", false),
            (api::access::AUTH_ANNOTATION, api::access::AUTH_REQUIRED, false),
            ("other.ingress.kubernetes.io/auth", api::access::AUTH_REQUIRED, true),
            ("example.com/author", "a", false),
            ("helm.sh/resource-policy", "keep", false),
        ] {
            assert_eq!(restricts_access(key, value), expected, "{key}: {value}");
        }
    }
}
