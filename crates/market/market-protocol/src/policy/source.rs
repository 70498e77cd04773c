//! Parses and validates the policies that users supply.

use crate::records::Policy;
use crate::{ErrorKind, Result};

/// The size limit of a workflow. It leaves room for JSON escapes in the record that publishes the workflow.
pub(crate) const MAX_WORKFLOW_BYTES: usize = 16 << 10;

/// Parses either the name of a built-in policy or the text of a workflow.
pub fn parse(text: &str) -> Result<Policy> {
    // Every workflow has a colon, and no name does.
    if text.contains(':') {
        from_workflow("custom", text)
    } else {
        Policy::named(text.trim()).and_then(|policy| policy.lint().map(|()| policy))
    }
}

/// Validates the text of a workflow. `name` appears in denials.
pub fn from_workflow(name: &str, yaml: &str) -> Result<Policy> {
    check_size(yaml.len())?;
    let workflow = yaml.trim_start_matches('\u{feff}').into();
    let policy = Policy { name: name.into(), workflow, args: serde_json::Map::new(), policies: Vec::new() };
    policy.lint().map(|()| policy)
}

/// Fails if a workflow of this length exceeds [`MAX_WORKFLOW_BYTES`].
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes > MAX_WORKFLOW_BYTES {
        return Err(
            ErrorKind::InvalidRequest.error(format!("a workflow must be at most {} KiB", MAX_WORKFLOW_BYTES >> 10))
        );
    }
    Ok(())
}
