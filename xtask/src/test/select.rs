//! Finds the targets that can have a test whose path contains a filter, without compiling them.
//!
//! The search may select a target that has no such test, but never omits one that has.

use crate::workspace::{Package, Source, Target, read_sources};
use anyhow::Result;

/// Returns the targets of `package` that can have a matching test.
pub(super) fn matching_targets<'a>(package: &'a Package, filter: &str) -> Result<Vec<&'a Target>> {
    let mut targets = Vec::new();
    for target in &package.targets {
        let is_integration_test = target.kind() == "test";
        let has_unit_tests = target.is_tested && ["lib", "bin"].contains(&target.kind());
        if !is_integration_test && !has_unit_tests {
            continue;
        }
        let sources = read_sources(target.source_directory())?;
        let has_tests = is_integration_test || sources.iter().any(|source| source.text.lines().any(is_test_attribute));
        if has_tests && can_match(&target.name, &sources, filter) {
            targets.push(target);
        }
    }
    Ok(targets)
}

/// Whether each segment of `filter` is part of the name of a module or a test.
fn can_match(target_name: &str, sources: &[Source], filter: &str) -> bool {
    // A target with its own `main` has one test, which is named like the target.
    let mut names = vec![target_name];
    for source in sources {
        names.extend(path_segments(&source.text));
    }
    filter.split(':').all(|segment| names.iter().any(|name| name.contains(segment)))
}

/// Returns the names in a file that can be part of a test's path.
fn path_segments(text: &str) -> Vec<&str> {
    // A macro that defines tests can take their names from anywhere in its file.
    if text.contains("macro_rules!") && text.contains("test]") {
        return words(text).collect();
    }
    let mut names = Vec::new();
    let mut is_test = false;
    for line in text.lines().map(str::trim) {
        is_test |= is_test_attribute(line);
        if line.starts_with("//") {
            continue;
        }
        let mut rest = words(line).skip_while(|word| !["mod", "fn"].contains(word));
        match rest.next() {
            Some("mod") => names.extend(rest.next()),
            Some("fn") if is_test => {
                names.extend(rest.next());
                is_test = false;
            }
            _ => {}
        }
    }
    names
}

fn is_test_attribute(line: &str) -> bool {
    line.contains("#[test]") || line.contains("#[tokio::test")
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_alphanumeric() && character != '_').filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(text: &str, filter: &str) -> bool {
        can_match("it", &[Source { path: String::new(), text: text.to_owned() }], filter)
    }

    #[test]
    fn modules_and_tests_match_but_other_functions_do_not() {
        let text = "pub(crate) mod leases;\nfn helper() {}\n#[tokio::test(start_paused = true)]\n\
                    // The fn keyword in a comment.\nasync fn expires_late() {}\nfn other() {}";
        for filter in ["", "lease", "leases::", "ses::expires", "_late", "it"] {
            assert!(matches(text, filter), "{filter}");
        }
        for filter in ["helper", "other", "keyword", "leases::renews"] {
            assert!(!matches(text, filter), "{filter}");
        }
    }

    #[test]
    fn the_arguments_of_a_macro_that_defines_tests_match() {
        let text = "macro_rules! sessions { ($($name:ident)*) => { $(#[test] fn $name() {})* } }\nsessions!(helm);";
        assert!(matches(text, "helm"));
    }
}
