//! The order of versions: `v2`, `v1`, `v1beta2`, `v1beta1`, `v1alpha1`, then others by name.

use std::cmp::Reverse;

/// Returns a sort key that puts the preferred version first.
pub fn version_priority(version: &str) -> impl Ord + use<> {
    // Yields `(stability, major, minor)`, where stability is 3 for GA, 2 for beta and 1 for alpha.
    let parse = || {
        let rest = version.strip_prefix('v')?;
        let digit_count = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let (major, rest) = rest.split_at(digit_count);
        let major: u64 = major.parse().ok()?;
        if rest.is_empty() {
            return Some((3, major, 0));
        }
        let (stability, minor) = match (rest.strip_prefix("beta"), rest.strip_prefix("alpha")) {
            (Some(minor), _) => (2, minor),
            (_, Some(minor)) => (1, minor),
            _ => return None,
        };
        Some((stability, major, minor.parse::<u64>().ok()?))
    };
    (Reverse(parse()), version.to_owned())
}
