//! A compiled expression.

use crate::bounds::Bounds;
use crate::budget::Budget;
use crate::error::Error;
use crate::eval::{Evaluator, Variables};
use crate::library::Function;
use crate::syntax::Operation;
use crate::types::{Fields, Type};
use crate::value::Value;
use std::sync::Arc;

/// A type-checked expression. It can be evaluated concurrently.
#[derive(Debug)]
pub struct Program {
    pub(crate) node: Node,
    /// The variables that it reads, by slot.
    pub(crate) variables: Vec<String>,
    pub(crate) output: Type,
    pub(crate) cost: Bounds,
}

impl Program {
    /// The type of the result.
    pub fn output_type(&self) -> &Type {
        &self.output
    }

    /// Returns the estimated cost, based on the size bounds of the variables' types. Kubernetes rejects rules whose
    /// estimate exceeds 10,000,000.
    pub fn estimate(&self) -> Bounds {
        self.cost
    }

    /// The variables that it reads.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.variables.iter().map(String::as_str)
    }

    /// Whether the expression references `name`. A rule that references `oldSelf` is a transition rule.
    pub fn reads(&self, name: &str) -> bool {
        self.variables.iter().any(|variable| variable == name)
    }

    /// Evaluates the expression and charges its cost to `budget`.
    pub fn evaluate<'v>(&self, variables: &dyn Variables<'v>, budget: &mut Budget) -> Result<Value<'v>, Error> {
        budget.run_evaluation(|budget| Evaluator::new(&self.variables, variables, budget).evaluate(&self.node))
    }
}

/// An expression node with variables resolved to slots and functions to implementations.
#[derive(Debug)]
pub(crate) enum Node {
    Literal(Value<'static>),
    /// A constant-folded list and its construction cost.
    Constant {
        value: Value<'static>,
        cost: u64,
    },
    /// A variable of the environment.
    Global(usize),
    /// A variable of a macro.
    Local(usize),
    Select {
        operand: Box<Node>,
        field: Field,
        optional: bool,
    },
    Has {
        operand: Box<Node>,
        field: Field,
    },
    Index {
        operand: Box<Node>,
        index: Box<Node>,
        optional: bool,
    },
    Call {
        functions: Vec<&'static Function>,
        arguments: Vec<Node>,
    },
    And(Vec<Node>),
    Or(Vec<Node>),
    Conditional(Box<[Node; 3]>),
    List(Vec<Element>),
    Map(Vec<(Node, Element)>),
    Object {
        type_: Arc<dyn Fields>,
        fields: Vec<(String, Element)>,
    },
    Bind {
        value: Box<Node>,
        body: Box<Node>,
    },
    Comprehension(Box<Comprehension>),
}

/// A field reference. `key` is used for maps, and the unescaped `name` for objects.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) key: Arc<str>,
    pub(crate) name: String,
    /// The field's type, if the operand is statically known to be an object.
    pub(crate) type_: Option<Type>,
}

/// An element of a list, map or object literal. An optional element is omitted if it has no value.
#[derive(Debug)]
pub(crate) struct Element {
    pub(crate) value: Node,
    pub(crate) optional: bool,
}

/// See [`crate::syntax::Comprehension`].
#[derive(Debug)]
pub(crate) struct Comprehension {
    pub(crate) operation: Operation,
    pub(crate) range: Node,
    /// Whether there are two variables.
    pub(crate) has_two_variables: bool,
    pub(crate) filter: Option<Node>,
    pub(crate) body: Node,
}
