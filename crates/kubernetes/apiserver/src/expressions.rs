//! CEL support for admission policies, webhook match conditions and CRD validation rules.

mod compiler;
mod conditions;
mod costs;
mod inputs;
mod memory;
mod request;
mod rule_fields;
mod rules;
#[cfg(test)]
mod tests;
mod types;

pub(crate) use compiler::{Activation, COST_BUDGET, Compiler, Expression, Failure, PolicyVariables, Purpose};
pub(crate) use conditions::Conditions;
pub(crate) use inputs::Inputs;
pub(crate) use memory::{MAX_EXPRESSIONS_BYTES, estimate_memory, memory_error};
pub(crate) use request::{APPLY_CONFIGURATION_TYPE, Declarations, JSON_PATCH_LIST_TYPE};
pub(crate) use rules::{SchemaRules, check_crd_rules};
pub(crate) use types::type_of;
