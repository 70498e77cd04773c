//! Sets of fields of an object: which fields a manager owns, which fields changed.

use super::element::Element;
use crate::status::abbreviate;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// A set of field paths, stored as a trie. A path's membership is independent of its ancestors and descendants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet(BTreeMap<Element, Node>);

/// A trie node. Invariant: it is a member or has children.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Node {
    /// The path that ends here is in the set.
    is_member: bool,
    children: FieldSet,
}

impl Node {
    fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }
}

impl FieldSet {
    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a path. The empty path is ignored.
    pub fn insert(&mut self, path: &[Element]) {
        let [head, tail @ ..] = path else { return };
        let node = self.0.entry(head.clone()).or_default();
        if tail.is_empty() {
            node.is_member = true;
        } else {
            node.children.insert(tail);
        }
    }

    /// Adds an element and the paths below it.
    pub(super) fn insert_node(&mut self, element: Element, is_member: bool, children: FieldSet) {
        if is_member || !children.is_empty() {
            self.0.insert(element, Node { is_member, children });
        }
    }

    /// Whether the set contains the single-element path `element`.
    pub fn has(&self, element: &Element) -> bool {
        self.0.get(element).is_some_and(|node| node.is_member)
    }

    /// Returns the paths under `element`, if any.
    pub fn below(&self, element: &Element) -> Option<&FieldSet> {
        self.0.get(element).map(|node| &node.children).filter(|children| !children.is_empty())
    }

    /// Iterates over `(element, is_member, children)` at the top level.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (&Element, bool, &FieldSet)> {
        self.0.iter().map(|(element, node)| (element, node.is_member, &node.children))
    }

    /// The paths that are in either set.
    pub fn union(mut self, other: FieldSet) -> FieldSet {
        if self.is_empty() {
            return other;
        }
        for (element, node) in other.0 {
            match self.0.entry(element) {
                Entry::Vacant(entry) => {
                    entry.insert(node);
                }
                Entry::Occupied(mut entry) => {
                    let existing = entry.get_mut();
                    existing.is_member |= node.is_member;
                    existing.children = std::mem::take(&mut existing.children).union(node.children);
                }
            }
        }
        self
    }

    /// The paths that are in both.
    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        let nodes = self.0.iter().filter_map(|(element, node)| {
            let other = other.0.get(element)?;
            let node = Node {
                is_member: node.is_member && other.is_member,
                children: node.children.intersection(&other.children),
            };
            (!node.is_empty()).then(|| (element.clone(), node))
        });
        FieldSet(nodes.collect())
    }

    /// The paths that are not in `other`.
    pub fn difference(mut self, other: &FieldSet) -> FieldSet {
        self.remove(other, false);
        self
    }

    /// The paths that are neither in `other` nor below one that is.
    pub(crate) fn recursive_difference(mut self, other: &FieldSet) -> FieldSet {
        self.remove(other, true);
        self
    }

    fn remove(&mut self, other: &FieldSet, recursive: bool) {
        if other.is_empty() {
            return;
        }
        self.0.retain(|element, node| {
            let Some(other) = other.0.get(element) else { return true };
            if other.is_member {
                if recursive {
                    return false;
                }
                node.is_member = false;
            }
            node.children.remove(&other.children, recursive);
            !node.is_empty()
        });
    }

    /// Every path, parents before children.
    pub fn paths(&self) -> Vec<Vec<Element>> {
        let mut paths = Vec::new();
        self.collect(&mut Vec::new(), &mut paths);
        paths
    }

    /// The number of paths.
    pub(super) fn len(&self) -> usize {
        self.0.values().map(|node| usize::from(node.is_member) + node.children.len()).sum()
    }

    /// Appends the paths to `texts` in the format of error messages, each after `prefix`, until `bytes_left` is zero.
    pub(super) fn format_paths(&self, prefix: &mut String, bytes_left: &mut usize, texts: &mut Vec<String>) {
        let parent_len = prefix.len();
        for (element, node) in &self.0 {
            if *bytes_left == 0 {
                return;
            }
            prefix.push_str(&element.to_string());
            if node.is_member {
                *bytes_left = bytes_left.saturating_sub(prefix.len());
                texts.push(abbreviate(prefix).into_owned());
            }
            node.children.format_paths(prefix, bytes_left, texts);
            prefix.truncate(parent_len);
        }
    }

    fn collect(&self, prefix: &mut Vec<Element>, paths: &mut Vec<Vec<Element>>) {
        for (element, node) in &self.0 {
            prefix.push(element.clone());
            if node.is_member {
                paths.push(prefix.clone());
            }
            node.children.collect(prefix, paths);
            prefix.pop();
        }
    }
}

impl<P: AsRef<[Element]>> FromIterator<P> for FieldSet {
    fn from_iter<I: IntoIterator<Item = P>>(paths: I) -> Self {
        let mut set = Self::default();
        paths.into_iter().for_each(|path| set.insert(path.as_ref()));
        set
    }
}
