//! Parses lists of completion indexes, such as `0,2-4`.

use std::ops::RangeInclusive;

/// Returns the intervals of the list. The indexes must be increasing and below `completions`.
pub(crate) fn parse(text: &str, completions: i64) -> Result<Vec<RangeInclusive<i64>>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let mut previous = None;
    let mut parse_bound = |bound: &str| {
        let Ok(index) = bound.parse::<i32>().map(i64::from) else {
            return Err(format!("cannot convert string to integer for index: {bound:?}"));
        };
        if let Some(previous) = previous.replace(index).filter(|previous| index <= *previous) {
            return Err(format!("non-increasing order, previous: {previous}, current: {index}"));
        }
        if index >= completions {
            return Err(format!("too large index: {bound:?}"));
        }
        Ok(index)
    };
    let parse_interval = |interval: &str| match interval.split_once('-') {
        None => parse_bound(interval).map(|index| index..=index),
        Some((_, last)) if last.contains('-') => Err(format!(
            "the fragment {interval:?} violates the requirement that an index interval can have at most two parts separated by '-'"
        )),
        Some((first, last)) => Ok(parse_bound(first)?..=parse_bound(last)?),
    };
    text.split(',').map(parse_interval).collect()
}
