//! From source text to a syntax tree, macros included.

mod lexer;
mod literal;
mod macros;
mod parser;
#[cfg(test)]
mod tests;

pub(crate) use literal::Literal;
pub(crate) use parser::parse;

/// A node of the tree. Its height is bounded, so that whoever walks the tree may recurse.
#[derive(Clone, Debug)]
pub(crate) struct Expr {
    pub(crate) kind: Kind,
    /// Byte offset in the source of what names the node: the operator, the dot, the bracket.
    pub(crate) at: usize,
    height: usize,
}

/// What a node is.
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
    /// `-x`, `!x`, `x + y` and the like; the operator is named as its function is: `_+_`.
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
    Fold(Box<Fold>),
}

/// A part of a list, map or message. An optional one is left out when its value is absent.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// A macro that goes over the items of a list or the entries of a map.
#[derive(Clone, Debug)]
pub(crate) struct Fold {
    pub(crate) operation: Operation,
    pub(crate) range: Expr,
    /// One or two names.
    pub(crate) variables: Vec<String>,
    /// Which items count, of those macros that make a list or a map.
    pub(crate) filter: Option<Expr>,
    pub(crate) body: Expr,
}

/// What a [`Fold`] makes of the items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    All,
    Exists,
    ExistsOne,
    /// `filter`: the items for which the body holds.
    Filter,
    /// `map` and `transformList`.
    List,
    /// `transformMap`: the keys stay.
    Values,
    /// `transformMapEntry`: the body is a map of one entry.
    Entries,
    /// `sortBy`: the items in the order of what the body gives.
    Sort,
}
