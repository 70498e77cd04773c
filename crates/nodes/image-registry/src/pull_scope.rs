//! The images of its account's registry that a token's test cluster can pull.

use oci::Reference;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Keeps the annotation below the limit for an object's annotations.
const MAX_NAMES: usize = 256;

/// A set of names without their host, and of prefixes that end in `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullScope(BTreeSet<String>);

impl PullScope {
    /// The annotation of a `Cluster` with its scope. The names are separated by spaces.
    pub const ANNOTATION: &str = "socialweb.computer/pullable-images";

    /// Every image of the account.
    pub fn all() -> Self {
        Self::below("")
    }

    /// The images whose repositories start with `prefix`.
    pub fn below(prefix: &str) -> Self {
        Self([format!("{prefix}*")].into())
    }

    /// Returns the scope in the annotations of a test cluster. One from an earlier release has none.
    pub fn of_annotations(annotations: Option<&BTreeMap<String, String>>) -> Self {
        match annotations.and_then(|annotations| annotations.get(Self::ANNOTATION)) {
            Some(list) => Self(list.split_whitespace().map(str::to_owned).collect()),
            None => Self::all(),
        }
    }

    /// Adds an image, unless the scope is full.
    pub fn insert(&mut self, image: &Reference) {
        if self.0.len() < MAX_NAMES {
            self.0.insert(without_host(image));
        }
    }

    /// Whether the cluster can pull an image of its account's registry.
    pub fn contains(&self, image: &Reference) -> bool {
        let name = without_host(image);
        let mut prefixes = self.0.iter().filter_map(|pattern| pattern.strip_suffix('*'));
        self.0.contains(&name) || prefixes.any(|prefix| name.starts_with(prefix))
    }
}

impl fmt::Display for PullScope {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0.iter().map(String::as_str).collect::<Vec<_>>().join(" "))
    }
}

fn without_host(image: &Reference) -> String {
    format!("{}:{}", image.repository, image.selector())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_scope_has_its_prefix_and_its_exact_names() {
        let image = |name: &str| Reference::parse(name, "gateway.test").unwrap();
        let mut scope = PullScope::below("loaded/");
        scope.insert(&image("shop:staging"));
        let annotations = BTreeMap::from([(PullScope::ANNOTATION.to_owned(), scope.to_string())]);
        let stored = PullScope::of_annotations(Some(&annotations));
        for (name, expected) in [("loaded/a:1", true), ("shop:staging", true), ("shop:prod", false), ("loaded", false)]
        {
            assert_eq!(stored.contains(&image(name)), expected, "{name}");
        }
        assert!(PullScope::of_annotations(None).contains(&image("shop:prod")));
    }
}
