//! Private routes in a public cluster.

/// The annotation that makes an Ingress with all of its host names, an HTTPRoute, or every route to a Service private.
///
/// Earlier releases take this key for the authentication of another controller, so they refuse to serve such an Ingress.
pub const AUTH_ANNOTATION: &str = "socialweb.ingress.kubernetes.io/auth";
/// The value of [`AUTH_ANNOTATION`] for a private route.
pub const AUTH_REQUIRED: &str = "required";
const AUTH_NONE: &str = "none";

/// Whether an object with this value of [`AUTH_ANNOTATION`] is private. An unknown value counts as private.
pub fn requires_auth(value: Option<&str>) -> bool {
    value.is_some_and(|value| value != AUTH_NONE)
}
