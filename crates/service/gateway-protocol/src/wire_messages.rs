//! The message texts of errors that programs read. Clients and gateways of other versions rely on them, so they must not change.

use atproto::xrpc;

/// The message for an unknown method. Its error name is not enough, because a disabled feature has the same one.
pub const NO_SUCH_METHOD: &str = "the gateway has no such method";
/// The message for an unknown route. Its error name is not enough, because a missing object has the same one.
pub const NO_SUCH_PATH: &str = "the gateway has no such path";
/// Separates an image from its users. The error name is not enough, because a part of an index has the same one.
const IN_USE_INFIX: &str = " is in use by ";

/// Whether an error says that the gateway lacks the method, the route, a field of a VM, an action or a setting of a cluster.
pub(crate) fn is_unknown_to_gateway(name: &str, message: &str) -> bool {
    match name {
        "MethodNotImplemented" => message == NO_SUCH_METHOD,
        "NotFound" => message == NO_SUCH_PATH,
        "InvalidRequest" if message.starts_with("unknown variant `") => true,
        "InvalidRequest" => message.starts_with("unknown field `") || message.ends_with(" is not a setting"),
        _ => false,
    }
}

/// Returns the message with which `deleteImage` refuses an image that `users` need.
pub fn image_in_use(image: &str, users: &str) -> String {
    format!("{image}{IN_USE_INFIX}{users}")
}

/// Whether an error of `deleteImage` has the message of [`image_in_use`].
pub fn is_image_in_use(error: &xrpc::Error) -> bool {
    let xrpc::Error::Status { error: name, message, .. } = error else { return false };
    name == "Conflict" && message.contains(IN_USE_INFIX)
}

/// Whether an error 500 of the API server means that an applied object violates its schema. As in Kubernetes, it has no
/// reason.
pub fn is_schema_violation(message: &str) -> bool {
    message.starts_with("failed to create typed patch object")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_in_use_keeps_its_name_and_its_text() {
        let error = |name: &str, message: &str| xrpc::Error::Status {
            status: 409_u16.try_into().unwrap(),
            error: name.into(),
            message: message.into(),
        };
        let message = image_in_use("app:1", "Deployment web");
        assert_eq!(message, "app:1 is in use by Deployment web");
        assert!(is_image_in_use(&error("Conflict", &message)));
        assert!(!is_image_in_use(&error("InvalidRequest", &message)));
        assert!(!is_image_in_use(&error("Conflict", "the image is a part of an index")));
    }

    #[test]
    fn a_schema_violation_has_the_text_of_kubernetes() {
        assert!(is_schema_violation(
            "failed to create typed patch object (default/m; /v1, Kind=ConfigMap): .a: unknown"
        ));
        assert!(!is_schema_violation("the store is unavailable"));
    }
}
