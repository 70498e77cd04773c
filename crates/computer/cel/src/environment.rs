//! What expressions may refer to.

use crate::check;
use crate::issue::Issue;
use crate::program::Program;
use crate::syntax;
use crate::types::Type;
use std::collections::BTreeMap;

/// The variables that an expression may read and the objects that it may make.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, Type>,
    objects: BTreeMap<String, Type>,
}

impl Environment {
    /// An environment without variables.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Declares a variable. Its name may have dots: `variables.x` is found before the field `x` of
    /// `variables` is.
    #[must_use]
    pub fn variable(mut self, name: &str, type_: Type) -> Self {
        self.variables.insert(name.to_owned(), type_);
        self
    }

    /// Declares an object type that expressions may make: `Object{spec: Object.spec{replicas: 3}}`. The
    /// types of its fields go by their path, in which lists do not count.
    #[must_use]
    pub fn object(mut self, name: &str, type_: Type) -> Self {
        self.objects.insert(name.to_owned(), type_);
        self
    }

    /// Parses and checks `source`.
    ///
    /// # Errors
    ///
    /// Every mistake that was found.
    pub fn compile(&self, source: &str) -> Result<Program, Vec<Issue>> {
        check::check(self, source, &syntax::parse(source)?)
    }

    pub(crate) fn type_of(&self, variable: &str) -> Option<&Type> {
        self.variables.get(variable)
    }

    /// The object type that is called `name`.
    pub(crate) fn object_type(&self, name: &str) -> Option<Type> {
        let mut parts = name.split('.');
        let mut type_ = self.objects.get(parts.next()?)?.clone();
        for part in parts {
            type_ = type_.fields()?.made(&crate::unescape(part)?)?.inmost().clone();
        }
        type_.fields().is_some().then_some(type_)
    }
}
