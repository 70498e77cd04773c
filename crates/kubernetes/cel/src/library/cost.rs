//! Runtime costs and static cost estimates of function calls.
//!
//! Source: the cost model of cel-go and of Kubernetes' library. Estimates never exceed upstream's, because they
//! decide which rules are accepted, and so are no upper bound. Actual costs are never less than upstream's, and more
//! where upstream undercounts the work.

use crate::bounds::{Bounds, scale};
use crate::check::TypedExpr;
use crate::syntax::Operation;
use crate::types::{Kind, Type};
use crate::value::{List, Value};

/// Cost of reading or writing one byte of a string.
const COST_PER_BYTE: f64 = 0.1;
/// Cost factor per byte of a regular expression.
const COST_PER_PATTERN_BYTE: f64 = 0.25;
/// Base cost of creating a list.
pub(crate) const LIST: u64 = 10;
/// Base cost of creating a map.
pub(crate) const MAP: u64 = 30;
/// Base cost of creating an object.
pub(crate) const OBJECT: u64 = 40;
/// Regular expression length assumed for a named format.
const FORMAT_PATTERN_BYTES: f64 = 128.0;

/// The cost formula of a function.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cost {
    /// Constant cost.
    Fixed(u64),
    /// The function charges the budget itself; the value is the static estimate.
    SelfCharged(u64),
    /// Traverses the first argument this many times.
    Traverse(u32),
    /// Prefix or suffix comparison.
    PrefixOrSuffix,
    /// Substring search.
    Search,
    /// Regular expression match.
    Match,
    /// Linear scan of a list or string.
    Scan,
    /// The `in` operator: linear for lists and constant for maps.
    Membership,
    /// Compares both arguments to the end of the shorter.
    Compare,
    /// Concatenation.
    Append,
    /// Joins a list of strings.
    Join,
    /// Copies the first argument into a new list.
    Copy,
    /// Copies a part of the first argument into a new list.
    Slice,
    /// Creates an integer range.
    Range,
    /// Flattens nested lists.
    Flatten,
    /// Compares the items of a list with each other.
    SelfCompare,
    /// Compares all pairs from two lists this many times.
    CrossCompare(u64),
    /// `containsIP`.
    ContainsIp,
    /// `containsCIDR`.
    ContainsCidr,
    /// Checks a text against a named format.
    Format,
}

/// The formula for the size of a function's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultSize {
    /// The default bounds of the result type.
    Declared,
    /// The size of the first argument.
    SameAsFirstArgument,
    /// A constant upper bound.
    AtMost(u64),
    /// Up to twice the first argument, plus two for quotes.
    Quoted,
    /// A list of parts of the first argument.
    Substrings,
    /// Both arguments together.
    Sum,
    /// The first argument, with some of it replaced.
    Replaced,
    /// All texts of a list with a separator.
    Joined,
    /// The items between the indexes in the second and third argument.
    Sliced,
    /// The value of the first argument.
    FirstArgumentValue,
}

impl Cost {
    /// Returns the runtime cost, which is charged before the call.
    pub(crate) fn actual(self, arguments: &[Value<'_>]) -> u64 {
        let size = |index: usize| arguments.get(index).map_or(0, |value| value.size() as u64);
        let plus_new_list = |units: u64| units.saturating_add(1 + LIST);
        match self {
            Self::Fixed(units) => units,
            Self::SelfCharged(_) | Self::Join => 0,
            Self::Traverse(passes) => scale(size(0), COST_PER_BYTE * f64::from(passes)),
            Self::PrefixOrSuffix => scale(size(0), COST_PER_BYTE),
            Self::Search => scale(size(0), COST_PER_BYTE).saturating_mul(scale(size(1), COST_PER_BYTE)),
            Self::Match => scale(size(0) + 1, COST_PER_BYTE).saturating_mul(scale(size(1), COST_PER_PATTERN_BYTE)),
            Self::Scan => match arguments.first() {
                Some(Value::List(list)) => list.iter().map(|item| item_scan_cost(item.as_ref())).sum(),
                _ => scale(size(0), COST_PER_BYTE),
            },
            Self::Membership => match arguments.get(1) {
                Some(Value::List(list)) => list.len() as u64,
                _ => 1,
            },
            Self::Compare => scale(size(0).min(size(1)), COST_PER_BYTE),
            Self::Append => match arguments {
                [Value::String(_) | Value::Bytes(_), _] => scale(size(0) + size(1), COST_PER_BYTE),
                [Value::List(_), _] => (size(0) + size(1)).max(1),
                _ => 1,
            },
            Self::Copy | Self::Slice => plus_new_list(size(0)),
            Self::Range | Self::Flatten => plus_new_list(0),
            Self::SelfCompare => plus_new_list(pairwise_compare_cost(
                size(0),
                arguments.first().and_then(first_item).is_some_and(|item| is_text(&item)),
            )),
            Self::CrossCompare(passes) => size(0).saturating_mul(size(1)).saturating_mul(passes).saturating_add(1),
            Self::ContainsIp => scale(2 * size(0), COST_PER_BYTE) + string_parse_cost(arguments.get(1)),
            Self::ContainsCidr => {
                scale(2 * size(0), COST_PER_BYTE)
                    + scale(size(0), COST_PER_BYTE)
                    + 1
                    + string_parse_cost(arguments.get(1))
            }
            Self::Format => scale(size(1) + 1, COST_PER_BYTE).saturating_mul(scale(size(0), COST_PER_PATTERN_BYTE)),
        }
    }

    fn estimate(self, arguments: &[TypedExpr]) -> Bounds {
        let size = |index: usize| arguments.get(index).map_or(Bounds::exactly(0), |argument| argument.type_.size);
        let one = Bounds::ONE;
        let plus_new_list = |units: Bounds| units.plus(Bounds::exactly(1 + LIST));
        let parse_cost = || match arguments.get(1).map(|argument| &argument.type_.kind) {
            Some(Kind::String) => size(1).scaled(COST_PER_BYTE),
            _ => Bounds::exactly(0),
        };
        // An address has 4 or 16 bytes.
        let address_bytes = Bounds { min: 4, max: 16 };
        match self {
            Self::Fixed(units) | Self::SelfCharged(units) => Bounds::exactly(units),
            Self::Traverse(passes) => size(0).scaled(COST_PER_BYTE * f64::from(passes)),
            Self::PrefixOrSuffix => size(1).scaled(COST_PER_BYTE),
            Self::Search => size(0).scaled(COST_PER_BYTE).times(size(1).scaled(COST_PER_BYTE)),
            Self::Match => size(0).plus(one).scaled(COST_PER_BYTE).times(size(1).scaled(COST_PER_PATTERN_BYTE)),
            Self::Scan => match arguments.first().and_then(|argument| argument.type_.item()) {
                Some(item) if matches!(item.kind, Kind::String | Kind::Bytes) => {
                    size(0).times(item.size.scaled(COST_PER_BYTE).plus(one))
                }
                Some(_) => size(0),
                None => size(0).scaled(COST_PER_BYTE),
            },
            Self::Membership => match arguments.get(1).map(|argument| &argument.type_.kind) {
                Some(Kind::Map(_)) => one,
                _ => size(1),
            },
            Self::Compare => {
                let upper = size(0).max.min(size(1).max);
                Bounds { min: upper.min(1), max: upper }.scaled(COST_PER_BYTE)
            }
            Self::Append => match arguments.first().map(|argument| &argument.type_.kind) {
                Some(Kind::String | Kind::Bytes) => size(0).plus(size(1)).scaled(COST_PER_BYTE),
                _ => one,
            },
            Self::Join => joined_size(arguments).scaled(COST_PER_BYTE),
            Self::Copy => plus_new_list(size(0)),
            Self::Slice => plus_new_list(sliced_size(arguments)),
            Self::Range => plus_new_list(literal_bounds(arguments.first())),
            Self::Flatten => {
                let depth = if arguments.len() > 1 { literal_bounds(arguments.get(1)) } else { one };
                plus_new_list(size(0).times(depth))
            }
            Self::SelfCompare => plus_new_list(size(0).times(size(0)).times(Bounds::exactly(2))),
            Self::CrossCompare(passes) => size(0).times(size(1)).times(Bounds::exactly(passes)).plus(one),
            Self::ContainsIp => address_bytes.plus(address_bytes).scaled(COST_PER_BYTE).plus(parse_cost()),
            Self::ContainsCidr => address_bytes
                .plus(address_bytes)
                .scaled(COST_PER_BYTE)
                .plus(address_bytes.scaled(COST_PER_BYTE))
                .plus(one)
                .plus(parse_cost()),
            Self::Format => size(1).scaled(COST_PER_BYTE).scaled(FORMAT_PATTERN_BYTES * COST_PER_PATTERN_BYTE),
        }
    }
}

/// Returns the estimated cost of a call, excluding its arguments, and its result type with size bounds.
pub(crate) fn estimate(cost: Cost, result: ResultSize, arguments: &[TypedExpr], type_: Type) -> (Bounds, Type) {
    let size = |index: usize| arguments.get(index).map_or(Bounds::exactly(0), |argument| argument.type_.size);
    let type_ = match result {
        ResultSize::Declared => type_,
        ResultSize::SameAsFirstArgument => type_.with_size(size(0)),
        // For a dynamic argument, upstream takes the size from the overloads that keep it.
        ResultSize::AtMost(max) if arguments.first().is_some_and(|argument| argument.type_.is_dyn()) => {
            type_.at_most(max.min(size(0).max))
        }
        ResultSize::AtMost(max) => type_.at_most(max),
        ResultSize::Quoted => {
            type_.with_size(Bounds { min: size(0).min, max: size(0).max.saturating_mul(2) }.plus(Bounds::exactly(2)))
        }
        ResultSize::Substrings => {
            let upper = size(0).max;
            let limit = arguments.get(2).and_then(TypedExpr::as_u64_literal).unwrap_or(u64::MAX);
            Type::list(Type::STRING.at_most(upper)).at_most(upper.min(limit))
        }
        ResultSize::Sum => match type_.kind {
            Kind::String | Kind::Bytes | Kind::List(_) => type_.with_size(size(0).plus(size(1))),
            _ => type_,
        },
        ResultSize::Replaced => type_.with_size(replaced_size(size(0), size(1), size(2))),
        ResultSize::Joined => type_.with_size(joined_size(arguments)),
        ResultSize::Sliced => type_.with_size(sliced_size(arguments)),
        ResultSize::FirstArgumentValue => type_.with_size(literal_bounds(arguments.first())),
    };
    (cost.estimate(arguments), type_)
}

/// Returns exact bounds if the argument is an integer literal.
fn literal_bounds(argument: Option<&TypedExpr>) -> Bounds {
    argument.and_then(TypedExpr::as_u64_literal).map_or(Bounds::UNKNOWN, Bounds::exactly)
}

/// Estimates the result size of `list.slice(start, end)`.
fn sliced_size(arguments: &[TypedExpr]) -> Bounds {
    let length = arguments.first().map_or(u64::MAX, |list| list.type_.size.max);
    let (start, end) = (literal_bounds(arguments.get(1)).min, literal_bounds(arguments.get(2)).max);
    Bounds::up_to(end.min(length).saturating_sub(start))
}

fn joined_size(arguments: &[TypedExpr]) -> Bounds {
    let Some(list) = arguments.first() else { return Bounds::UNKNOWN };
    let item = list.type_.item().map_or(Bounds::UNKNOWN, |item| item.size);
    let separators = Bounds { min: list.type_.size.min.saturating_sub(1), max: list.type_.size.max.saturating_sub(1) };
    let separator = arguments.get(1).map_or(Bounds::exactly(0), |separator| separator.type_.size);
    list.type_.size.times(item).plus(separators.times(separator))
}

/// Estimates the result size of `text.replace(old, new)`.
fn replaced_size(text: Bounds, old: Bounds, new: Bounds) -> Bounds {
    let max = if old.min == 0 {
        // An empty `old` matches at every character boundary.
        text.max.saturating_add(1).saturating_mul(new.max).saturating_add(text.max)
    } else if new.max <= old.min {
        text.max
    } else {
        text.max.div_ceil(old.min).saturating_mul(new.max)
    };
    let min = if old.max == 0 {
        text.min.saturating_add(1).saturating_mul(new.min).saturating_add(text.min)
    } else if old.max <= new.min {
        text.min
    } else {
        text.min.div_ceil(old.max).saturating_mul(new.min)
    };
    Bounds { min: min.min(max), max }
}

/// Two comparisons for every pair.
fn pairwise_compare_cost(item_count: u64, has_text_items: bool) -> u64 {
    scale(item_count.saturating_mul(item_count), if has_text_items { 2.0 + COST_PER_BYTE } else { 2.0 })
}

/// Returns the cost of scanning one list item.
fn item_scan_cost(value: Result<&Value<'_>, &crate::error::Error>) -> u64 {
    match value {
        Ok(value @ (Value::String(_) | Value::Bytes(_))) => (value.size() as u64 / 10).max(1),
        Ok(value @ (Value::List(_) | Value::Map(_))) => (value.size() as u64).max(1),
        _ => 1,
    }
}

fn string_parse_cost(value: Option<&Value<'_>>) -> u64 {
    match value {
        Some(Value::String(text)) => scale(text.len() as u64, COST_PER_BYTE),
        _ => 0,
    }
}

fn first_item<'v>(value: &Value<'v>) -> Option<Value<'v>> {
    match value {
        Value::List(list) => List::get(list, 0)?.ok(),
        _ => None,
    }
}

fn is_text(value: &Value<'_>) -> bool {
    matches!(value, Value::String(_) | Value::Bytes(_))
}

/// The overhead of a comprehension, matching cel-go's macro expansion with an accumulator variable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ComprehensionCost {
    pub(crate) setup: u64,
    /// Cost of every iteration.
    pub(crate) per_item: u64,
    /// Additional cost of an iteration whose item passes the filter.
    pub(crate) per_selected_item: u64,
}

/// The cost of `operation`, which may have a filter of its own.
pub(crate) fn comprehension_cost(operation: Operation, has_filter: bool) -> ComprehensionCost {
    let (setup, per_item, per_selected_item) = match (operation, has_filter) {
        (Operation::All, _) => (1, 3, 0),
        (Operation::Exists, _) => (1, 4, 0),
        (Operation::ExistsOne, _) => (2, 1, 1),
        (Operation::Filter, _) => (1 + LIST, 1, 2 + LIST),
        (Operation::List, false) => (1 + LIST, 2 + LIST, 0),
        (Operation::List, true) => (1 + LIST, 1, 1 + LIST),
        (Operation::Values, false) => (1 + MAP, 3, 0),
        (Operation::Values, true) => (1 + MAP, 1, 2),
        (Operation::Entries, false) => (1 + MAP, 2, 0),
        (Operation::Entries, true) => (1 + MAP, 1, 1),
        (Operation::Sort, _) => (4 + 3 * LIST, 2 + LIST, 0),
    };
    ComprehensionCost { setup, per_item, per_selected_item }
}
