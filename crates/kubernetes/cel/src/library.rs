//! The function library: signatures, implementations and costs.

pub(crate) mod authorizer;
pub(crate) mod cost;
mod encoding;
pub(crate) mod format;
mod lists;
mod math;
pub(crate) mod network;
mod operators;
mod optional;
pub(crate) mod pattern;
mod printf;
mod quantity;
mod regex;
pub(crate) mod semver;
mod sets;
pub(crate) mod standard;
mod strings;
#[cfg(test)]
mod tests;
pub(crate) mod time;
pub(crate) mod url;

pub(crate) use cost::estimate;
use cost::{Cost, ResultSize};
pub(crate) use lists::sort_by_keys;

use crate::budget::Budget;
use crate::error::Error;
use crate::types::Signature;
use crate::value::Value;
use std::collections::HashMap;
use std::fmt;
use std::sync::LazyLock;

/// A function implementation. It must return `NoSuchOverload` for unexpected argument types.
pub(crate) type Call = for<'v> fn(&[Value<'v>], &mut Budget) -> Result<Value<'v>, Error>;

/// A group of overloads that share one implementation.
pub(crate) struct Function {
    /// As in the documentation: `(string).charAt(int) -> string`.
    signatures: &'static [&'static str],
    pub(crate) call: Call,
    pub(crate) cost: Cost,
    /// The formula of the static estimate, which is `cost` unless Kubernetes estimates less.
    pub(crate) estimate: Cost,
    /// How large the result can be.
    pub(crate) size: ResultSize,
    /// Whether the second argument is evaluated only if the first is an empty optional. Otherwise null is passed.
    pub(crate) lazy: bool,
}

impl Function {
    const fn new(signatures: &'static [&'static str], cost: Cost, call: Call) -> Self {
        Self { signatures, call, cost, estimate: cost, size: ResultSize::Declared, lazy: false }
    }

    /// Marks a function that Kubernetes estimates at the default cost of a call. An evaluation still pays `cost`.
    const fn with_default_estimate(mut self) -> Self {
        self.estimate = Cost::Fixed(1);
        self
    }

    const fn with_size(mut self, size: ResultSize) -> Self {
        self.size = size;
        self
    }

    const fn lazy(mut self) -> Self {
        self.lazy = true;
        self
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.signatures[0])
    }
}

/// One signature of a function.
#[derive(Debug)]
pub(crate) struct Overload {
    pub(crate) signature: Signature,
    pub(crate) function: &'static Function,
}

static OVERLOADS: LazyLock<HashMap<&'static str, Vec<Overload>>> = LazyLock::new(|| {
    let mut overloads: HashMap<_, Vec<_>> = HashMap::new();
    let libraries = [
        authorizer::FUNCTIONS,
        encoding::FUNCTIONS,
        format::FUNCTIONS,
        lists::FUNCTIONS,
        math::FUNCTIONS,
        network::FUNCTIONS,
        operators::FUNCTIONS,
        optional::FUNCTIONS,
        quantity::FUNCTIONS,
        regex::FUNCTIONS,
        semver::FUNCTIONS,
        sets::FUNCTIONS,
        standard::FUNCTIONS,
        strings::FUNCTIONS,
        time::FUNCTIONS,
        url::FUNCTIONS,
    ];
    for function in libraries.into_iter().flatten() {
        for text in function.signatures {
            // The `signatures_are_well_formed` test covers every signature.
            let signature = Signature::parse(text).expect("signatures in the tables are well-formed");
            overloads.entry(signature.name).or_default().push(Overload { signature, function });
        }
    }
    overloads
});

/// Returns all overloads of `name`.
pub(crate) fn overloads(name: &str) -> &'static [Overload] {
    OVERLOADS.get(name).map_or(&[], Vec::as_slice)
}
