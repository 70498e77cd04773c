//! The values of the CEL variables for one admission request.

use super::request;
use cel::{Authorizer, Budget, Check, Error, Type, Value as Cel, Variables};
use serde_json::Value;

/// The inputs of admission expressions. Absent values are null.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inputs<'v> {
    /// The new object.
    pub(crate) object: &'v Value,
    /// The stored object.
    pub(crate) old: &'v Value,
    /// The AdmissionRequest, without the objects.
    pub(crate) request: &'v Value,
    /// The Namespace that the object is in.
    pub(crate) namespace: &'v Value,
    /// The parameters of a policy.
    pub(crate) params: &'v Value,
    /// Answers the checks of the `authorizer` variable.
    pub(crate) authorizer: &'v dyn Authorizer,
}

impl<'v> Variables<'v> for Inputs<'v> {
    fn value_of(&self, name: &str, _: &mut Budget) -> Option<Result<Cel<'v>, Error>> {
        Some(match name {
            "object" => Cel::from_json(self.object, &Type::DYN),
            "oldObject" => Cel::from_json(self.old, &Type::DYN),
            "params" => Cel::from_json(self.params, &Type::DYN),
            "request" => Cel::from_json(self.request, &request::REQUEST_TYPE),
            "namespaceObject" => Cel::from_json(self.namespace, &request::NAMESPACE_TYPE),
            "authorizer" => Ok(Cel::authorizer(self.authorizer)),
            "authorizer.requestResource" => Ok(Cel::resource_check(self.authorizer, self.request_resource_check())),
            _ => return None,
        })
    }
}

impl Inputs<'_> {
    /// An authorization check for the request's resource, with the verb left empty.
    fn request_resource_check(&self) -> Check {
        let string_or_empty = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (request, resource) = (self.request, &self.request["requestResource"]);
        Check {
            group: string_or_empty(&resource["group"]),
            resource: string_or_empty(&resource["resource"]),
            subresource: string_or_empty(&request["requestSubResource"]),
            namespace: string_or_empty(&request["namespace"]),
            name: string_or_empty(&request["name"]),
            ..Check::default()
        }
    }
}
