//! Functions on lists.

use super::Function;
use super::cost::{Cost, ResultSize};
use super::operators::add;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{List, Value, compare_values, equal};
use jiff::SignedDuration;
use std::cmp::Ordering;

/// Maximum size of `lists.range`.
const MAX_RANGE_LENGTH: i64 = 10_000_000;

macro_rules! reduce_signatures {
    ($name:literal) => {
        reduce_signatures!($name, "int", "uint", "double", "bool", "duration", "timestamp", "string", "bytes")
    };
    ($name:literal, $($type:literal),*) => {
        &[$(concat!("(list(", $type, ")).", $name, "() -> ", $type)),*]
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        &[
            "(list(int)).isSorted() -> bool",
            "(list(uint)).isSorted() -> bool",
            "(list(double)).isSorted() -> bool",
            "(list(bool)).isSorted() -> bool",
            "(list(duration)).isSorted() -> bool",
            "(list(timestamp)).isSorted() -> bool",
            "(list(string)).isSorted() -> bool",
            "(list(bytes)).isSorted() -> bool",
        ],
        Cost::Scan,
        is_sorted,
    ),
    // One implementation per type, because an empty list sums to that type's zero.
    Function::new(reduce_signatures!("sum", "int"), Cost::Scan, |list, budget| sum(list, Value::Int(0), budget)),
    Function::new(reduce_signatures!("sum", "uint"), Cost::Scan, |list, budget| sum(list, Value::Uint(0), budget)),
    Function::new(reduce_signatures!("sum", "double"), Cost::Scan, |list, budget| {
        sum(list, Value::Double(0.0), budget)
    }),
    Function::new(reduce_signatures!("sum", "duration"), Cost::Scan, |list, budget| {
        sum(list, Value::Duration(SignedDuration::ZERO), budget)
    }),
    Function::new(reduce_signatures!("min"), Cost::Scan, |arguments, _| min_or_max(arguments, "min", Ordering::Less)),
    Function::new(reduce_signatures!("max"), Cost::Scan, |arguments, _| {
        min_or_max(arguments, "max", Ordering::Greater)
    }),
    Function::new(&["(list(A)).indexOf(A) -> int"], Cost::Scan, |arguments, budget| {
        index_of(arguments, |list, item| find(&mut list.iter().enumerate(), item, budget))
    }),
    Function::new(&["(list(A)).lastIndexOf(A) -> int"], Cost::Scan, |arguments, budget| {
        index_of(arguments, |list, item| find(&mut (0..list.len()).rev().zip(list.iter().rev()), item, budget))
    }),
    Function::new(&["(list(A)).slice(int, int) -> list(A)"], Cost::Slice, slice).with_size(ResultSize::Sliced),
    Function::new(
        &["(list(list(A))).flatten() -> list(A)", "(list(dyn)).flatten(int) -> list(dyn)"],
        Cost::Flatten,
        flatten,
    )
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["(list(A)).reverse() -> list(A)"], Cost::Copy, |arguments, _| {
        let list = list_argument(arguments)?;
        list.iter().rev().collect::<Result<_, _>>().map(Value::list)
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["(list(A)).distinct() -> list(A)"], Cost::SelfCompare, distinct)
        .with_size(ResultSize::SameAsFirstArgument),
    Function::new(
        &[
            "(list(int)).sort() -> list(int)",
            "(list(uint)).sort() -> list(uint)",
            "(list(double)).sort() -> list(double)",
            "(list(bool)).sort() -> list(bool)",
            "(list(duration)).sort() -> list(duration)",
            "(list(timestamp)).sort() -> list(timestamp)",
            "(list(string)).sort() -> list(string)",
            "(list(bytes)).sort() -> list(bytes)",
        ],
        Cost::SelfCompare,
        |arguments, _| {
            let items = list_argument(arguments)?.iter().map(|item| item.map(|item| (item.clone(), item)));
            sort_by_keys(items.collect::<Result<_, _>>()?)
        },
    )
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["(list(A)).first() -> optional(A)"], Cost::Fixed(1), |arguments, _| {
        let first = list_argument(arguments)?.get(0).transpose()?;
        Ok(first.map_or(Value::Optional(None), Value::some))
    }),
    Function::new(&["(list(A)).last() -> optional(A)"], Cost::Fixed(1), |arguments, _| {
        let last = list_argument(arguments)?.iter().next_back().transpose()?;
        Ok(last.map_or(Value::Optional(None), Value::some))
    }),
    Function::new(&["lists.range(int) -> list(int)"], Cost::Range, range).with_size(ResultSize::FirstArgumentValue),
];

fn list_argument<'a, 'v>(arguments: &'a [Value<'v>]) -> Result<&'a List<'v>, Error> {
    match arguments {
        [Value::List(list)] => Ok(list),
        _ => Err(Error::NoSuchOverload),
    }
}

fn is_sorted<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    let list = list_argument(arguments)?;
    let mut previous: Option<Value<'v>> = None;
    for item in list.iter() {
        let item = item?;
        if let Some(previous) = &previous
            && compare_values(previous, &item)?.is_gt()
        {
            return Ok(false.into());
        }
        previous = Some(item);
    }
    Ok(true.into())
}

fn sum<'v>(arguments: &[Value<'v>], zero: Value<'v>, budget: &mut Budget) -> Result<Value<'v>, Error> {
    list_argument(arguments)?.iter().try_fold(zero, |sum, item| add(&sum, &item?, budget))
}

fn min_or_max<'v>(arguments: &[Value<'v>], name: &str, direction: Ordering) -> Result<Value<'v>, Error> {
    let mut best: Option<Value<'v>> = None;
    for item in list_argument(arguments)?.iter() {
        let item = item?;
        let is_better = match &best {
            Some(best) => compare_values(&item, best)? == direction,
            None => true,
        };
        if is_better {
            best = Some(item);
        }
    }
    best.ok_or_else(|| Error::new(format!("{name} called on empty list")))
}

fn index_of<'v>(
    arguments: &[Value<'v>],
    find: impl FnOnce(&List<'v>, &Value<'v>) -> Result<Option<usize>, Error>,
) -> Result<Value<'v>, Error> {
    let [Value::List(list), item] = arguments else { return Err(Error::NoSuchOverload) };
    let index = find(list, item)?;
    Ok(Value::Int(index.and_then(|index| i64::try_from(index).ok()).unwrap_or(-1)))
}

fn find<'v>(
    items: &mut dyn Iterator<Item = (usize, Result<Value<'v>, Error>)>,
    target: &Value<'v>,
    budget: &mut Budget,
) -> Result<Option<usize>, Error> {
    for (index, item) in items {
        if equal(&item?, target, budget)? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

fn slice<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    let [Value::List(list), Value::Int(start), Value::Int(end)] = arguments else {
        return Err(Error::NoSuchOverload);
    };
    let error_with = |message: String| Error::new(format!("cannot slice({start}, {end}), {message}"));
    let (Ok(from), Ok(to)) = (usize::try_from(*start), usize::try_from(*end)) else {
        return Err(error_with("negative indexes not supported".into()));
    };
    if from > to {
        return Err(error_with("start index must be less than or equal to end index".into()));
    }
    if to > list.len() {
        return Err(error_with(format!("list is length {}", list.len())));
    }
    (from..to).filter_map(|index| list.get(index)).collect::<Result<_, _>>().map(Value::list)
}

fn flatten<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let (list, depth) = match arguments {
        [Value::List(list)] => (list, 1),
        [Value::List(list), Value::Int(depth)] => (list, *depth),
        _ => return Err(Error::NoSuchOverload),
    };
    if depth < 0 {
        return Err(Error::new("level must be non-negative"));
    }
    let mut items = Vec::new();
    flatten_into(list, depth, &mut items, budget)?;
    Ok(Value::list(items))
}

fn flatten_into<'v>(list: &List<'v>, depth: i64, items: &mut Vec<Value<'v>>, budget: &mut Budget) -> Result<(), Error> {
    budget.charge(list.len() as u64)?;
    for item in list.iter() {
        match item? {
            Value::List(inner) if depth > 0 => {
                budget.nested(|budget| flatten_into(&inner, depth - 1, items, budget))?;
            }
            item => items.push(item),
        }
    }
    Ok(())
}

fn distinct<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let mut unique: Vec<Value<'v>> = Vec::new();
    'items: for item in list_argument(arguments)?.iter() {
        let item = item?;
        for previous in &unique {
            if equal(previous, &item, budget)? {
                continue 'items;
            }
        }
        unique.push(item);
    }
    Ok(Value::list(unique))
}

/// Sorts `(key, value)` pairs by key and returns the values.
pub(crate) fn sort_by_keys<'v>(mut items: Vec<(Value<'v>, Value<'v>)>) -> Result<Value<'v>, Error> {
    let Some((first, _)) = items.first() else { return Ok(Value::list(Vec::new())) };
    let type_ = std::mem::discriminant(first);
    for (key, _) in &items {
        if std::mem::discriminant(key) != type_ {
            return Err(Error::new("list elements must have the same type"));
        }
        // Comparing a key with itself also rejects NaN.
        compare_values(key, key).map_err(|error| match error {
            Error::NoSuchOverload => Error::new("list elements must be comparable"),
            error => error,
        })?;
    }
    items.sort_by(|(a, _), (b, _)| compare_values(a, b).unwrap_or(Ordering::Equal));
    Ok(Value::list(items.into_iter().map(|(_, item)| item).collect()))
}

fn range<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let [Value::Int(size)] = arguments else { return Err(Error::NoSuchOverload) };
    let count =
        u64::try_from(*size).map_err(|_| Error::new(format!("lists.range: size must be non-negative, got {size}")))?;
    if *size > MAX_RANGE_LENGTH {
        return Err(Error::new(format!("lists.range: size {size} exceeds maximum allowed ({MAX_RANGE_LENGTH})")));
    }
    budget.charge(count)?;
    Ok(Value::list((0..*size).map(Value::Int).collect()))
}
