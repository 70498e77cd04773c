//! Does nothing. Cargo resolves dev-dependencies only when it builds a test or an example, so the demo's build selects
//! this example to get the same features as the tests.

fn main() {}
