//! Parses source text into a syntax tree and expands macros.

mod lexer;
mod literal;
mod macros;
mod parser;
#[cfg(test)]
mod tests;

pub(crate) use literal::Literal;
pub(crate) use parser::parse;

/// A syntax tree node. Its height is limited, so recursive traversal is safe.
#[derive(Clone, Debug)]
pub(crate) struct Expr {
    pub(crate) kind: Kind,
    /// Byte offset of the node's operator, dot or bracket in the source.
    pub(crate) offset: usize,
    height: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Literal(Literal),
    /// A name, which may start with a dot.
    Name(String),
    Select {
        operand: Box<Expr>,
        field: String,
        optional: bool,
    },
    /// `has(operand.field)`
    Has {
        operand: Box<Expr>,
        field: String,
    },
    Index {
        operand: Box<Expr>,
        index: Box<Expr>,
        optional: bool,
    },
    Call {
        target: Option<Box<Expr>>,
        function: String,
        arguments: Vec<Expr>,
    },
    /// A unary or binary operator, identified by a function name such as `_+_`.
    Operator {
        function: &'static str,
        arguments: Vec<Expr>,
    },
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Conditional(Box<[Expr; 3]>),
    List(Vec<Item>),
    Map(Vec<(Expr, Item)>),
    Message {
        name: String,
        fields: Vec<(String, Item)>,
    },
    /// `cel.bind(name, value, body)`
    Bind {
        name: String,
        value: Box<Expr>,
        body: Box<Expr>,
    },
    Comprehension(Box<Comprehension>),
}

/// An element of a list, map or message literal. An optional element is omitted if it has no value.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// A comprehension macro over a list or map.
#[derive(Clone, Debug)]
pub(crate) struct Comprehension {
    pub(crate) operation: Operation,
    pub(crate) range: Expr,
    /// One or two loop variables.
    pub(crate) variables: Vec<String>,
    /// The optional predicate of `map` and the `transform*` macros.
    pub(crate) filter: Option<Expr>,
    pub(crate) body: Expr,
}

/// The type of a comprehension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    All,
    Exists,
    ExistsOne,
    /// `filter`: the items for which the body holds.
    Filter,
    /// `map` and `transformList`.
    List,
    /// `transformMap`: replaces values and keeps keys.
    Values,
    /// `transformMapEntry`: the body is a map of one entry.
    Entries,
    /// `sortBy`: the body is the sort key.
    Sort,
}
