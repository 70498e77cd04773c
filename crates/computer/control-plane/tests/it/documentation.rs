//! Checks the example against the guide.

const EXAMPLE: &str = include_str!("../../examples/greetings.rs");
const GUIDE: &str = include_str!("../../../../../docs/guides/embedding.md");

#[test]
fn the_example_has_fewer_than_fifty_lines() {
    assert!(EXAMPLE.lines().count() < 50, "examples/greetings.rs has {} lines", EXAMPLE.lines().count());
}

#[test]
fn the_guide_contains_the_example() {
    assert!(
        GUIDE.contains(&format!("```rust\n{EXAMPLE}```\n")),
        "copy examples/greetings.rs into docs/guides/embedding.md"
    );
}
