//! Declarations against which expressions are compiled.

use crate::check;
use crate::issue::Issue;
use crate::program::Program;
use crate::syntax;
use crate::types::Type;
use std::collections::BTreeMap;

/// The variables and object types available to an expression.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, Type>,
    objects: BTreeMap<String, Type>,
}

impl Environment {
    /// An environment without variables.
    pub fn new() -> Self {
        Self::default()
    }

    /// Declares a variable. A dotted name such as `variables.x` takes precedence over the field `x` of `variables`.
    pub fn variable(mut self, name: &str, type_: Type) -> Self {
        self.variables.insert(name.to_owned(), type_);
        self
    }

    /// Declares a type for object literals such as `Object{spec: Object.spec{replicas: 3}}`. Nested types are named by
    /// their field path, without list indices.
    pub fn object(mut self, name: &str, type_: Type) -> Self {
        self.objects.insert(name.to_owned(), type_);
        self
    }

    /// Parses and checks `source`.
    pub fn compile(&self, source: &str) -> Result<Program, Vec<Issue>> {
        check::check(self, source, &syntax::parse(source)?)
    }

    pub(crate) fn type_of(&self, variable: &str) -> Option<&Type> {
        self.variables.get(variable)
    }

    /// Resolves a dotted object type name.
    pub(crate) fn object_type(&self, name: &str) -> Option<Type> {
        let mut segments = name.split('.');
        let mut type_ = self.objects.get(segments.next()?)?.clone();
        for segment in segments {
            // `made` returns the type of the object literals that the field accepts.
            type_ = type_.fields()?.made(&crate::types::unescape(segment)?)?.innermost().clone();
        }
        type_.fields().is_some().then_some(type_)
    }
}
