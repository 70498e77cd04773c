//! What the expressions of admission read of one write.

use super::request;
use cel::{Authorizer, Budget, Check, Error, Type, Value as Cel, Variables};
use serde_json::Value;

/// A write and what is around it; null stands for what there is not.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inputs<'v> {
    /// What is to be stored.
    pub(crate) object: &'v Value,
    /// What is stored.
    pub(crate) old: &'v Value,
    /// The AdmissionRequest, without the objects.
    pub(crate) request: &'v Value,
    /// The Namespace that the object is in.
    pub(crate) namespace: &'v Value,
    /// The parameters of a policy.
    pub(crate) params: &'v Value,
    /// Whom to ask what somebody may do.
    pub(crate) authorizer: &'v dyn Authorizer,
}

impl<'v> Variables<'v> for Inputs<'v> {
    fn value_of(&self, name: &str, _: &mut Budget) -> Option<Result<Cel<'v>, Error>> {
        Some(match name {
            "object" => Cel::from_json(self.object, &Type::DYN),
            "oldObject" => Cel::from_json(self.old, &Type::DYN),
            "params" => Cel::from_json(self.params, &Type::DYN),
            "request" => Cel::from_json(self.request, &request::REQUEST),
            "namespaceObject" => Cel::from_json(self.namespace, &request::NAMESPACE),
            "authorizer" => Ok(Cel::authorizer(self.authorizer)),
            "authorizer.requestResource" => Ok(Cel::resource_check(self.authorizer, self.check())),
            _ => return None,
        })
    }
}

impl Inputs<'_> {
    /// The write itself as a question, but for the verb.
    fn check(&self) -> Check {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (request, resource) = (self.request, &self.request["requestResource"]);
        Check {
            group: text(&resource["group"]),
            resource: text(&resource["resource"]),
            subresource: text(&request["requestSubResource"]),
            namespace: text(&request["namespace"]),
            name: text(&request["name"]),
            ..Check::default()
        }
    }
}
