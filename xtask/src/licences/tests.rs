//! Tests of the evaluation of SPDX expressions.

use super::is_allowed;

#[test]
fn an_expression_is_allowed_if_any_alternative_is() {
    for expression in
        ["MIT", "MIT/Apache-2.0", "GPL-3.0 OR MIT", "(MIT OR Apache-2.0) AND Unicode-3.0", "MIT AND (ISC)"]
    {
        assert!(is_allowed(expression), "{expression:?} was rejected");
    }
    for expression in ["GPL-3.0", "MIT AND GPL-3.0", "", "(GPL-2.0 OR AGPL-3.0) AND MIT", "((MIT)"] {
        assert!(!is_allowed(expression), "{expression:?} was allowed");
    }
}
