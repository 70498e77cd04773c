//! Reads the output of `cargo nextest list --message-format=json`.

use anyhow::{Context, Result};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Deserialize)]
struct Listing {
    #[serde(rename = "rust-suites")]
    binaries: BTreeMap<String, Binary>,
}

#[derive(Deserialize)]
struct Binary {
    testcases: BTreeMap<String, TestCase>,
}

#[derive(Deserialize)]
struct TestCase {
    #[serde(rename = "filter-match")]
    filter_match: FilterMatch,
}

#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "lowercase")]
enum FilterMatch {
    Matches,
    Mismatch,
}

/// Returns the binary and the name of each test that the filters select.
pub(super) fn parse(json: &[u8]) -> Result<BTreeSet<(String, String)>> {
    let listing: Listing = serde_json::from_slice(json).context("cannot parse nextest's list of tests")?;
    let mut selected = BTreeSet::new();
    for (binary_id, binary) in listing.binaries {
        for (name, test_case) in binary.testcases {
            if matches!(test_case.filter_match, FilterMatch::Matches) {
                selected.insert((binary_id.clone(), name));
            }
        }
    }
    Ok(selected)
}
