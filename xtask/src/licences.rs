//! Checks that the licence of every dependency is compatible with Apache-2.0.

use anyhow::{Result, bail};
use serde_json::Value;

const ALLOWED_LICENCES: [&str; 13] = [
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "MIT",
    "MIT-0",
    "MPL-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Unicode-3.0",
    "Zlib",
    "CDLA-Permissive-2.0",
    "CC0-1.0",
    "Unlicense",
];

/// The licences of packages that have a licence file but no `license` field.
const LICENCE_OVERRIDES: [(&str, &str); 2] = [("rust-criu", "MIT"), ("tokio-tungstenite-wasm", "MIT")];

/// Checks the licence of every package in the lock file.
///
/// # Errors
/// Lists every package whose licence expression cannot be satisfied with the allowed licences.
pub(crate) fn check(metadata: &Value) -> Result<()> {
    let packages = metadata["packages"].as_array().map(Vec::as_slice).unwrap_or_default();
    let rejected: Vec<String> = packages
        .iter()
        .filter(|package| {
            let licence_override =
                LICENCE_OVERRIDES.iter().find(|(name, _)| package["name"] == *name).map(|(_, licence)| *licence);
            !package["license"].as_str().or(licence_override).is_some_and(is_allowed)
        })
        .map(|package| format!("{} {}: {}", package["name"], package["version"], package["license"]))
        .collect();
    if rejected.is_empty() {
        return Ok(());
    }
    bail!("these dependencies have no licence that we may use:\n  {}", rejected.join("\n  "))
}

/// Whether the allowed licences satisfy an SPDX expression. `AND` has precedence over `OR`, and `/` is an obsolete
/// spelling of `OR`.
fn is_allowed(expression: &str) -> bool {
    let expression = expression.replace('/', " OR ");
    if let Some((before, inner, after)) = split_at_innermost_parentheses(&expression) {
        // Replace the parenthesised expression with a single name that evaluates to the same result.
        let replacement = if is_allowed(inner) { ALLOWED_LICENCES[0] } else { "none" };
        return is_allowed(&format!("{before}{replacement}{after}"));
    }
    expression
        .split(" OR ")
        .any(|alternative| alternative.split(" AND ").all(|licence| ALLOWED_LICENCES.contains(&licence.trim())))
}

/// Returns the text before, inside and after the innermost parentheses.
fn split_at_innermost_parentheses(expression: &str) -> Option<(&str, &str, &str)> {
    let close = expression.find(')')?;
    let open = expression[..close].rfind('(')?;
    Some((&expression[..open], &expression[open + 1..close], &expression[close + 1..]))
}

#[cfg(test)]
mod tests;
