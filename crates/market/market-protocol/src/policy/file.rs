//! Reads a policy from a file.
//!
//! A faulty policy denies every contract, so mistakes are reported when it is loaded.

use super::{MAX_WORKFLOW_BYTES, check_size, from_workflow};
use crate::records::Policy;
use crate::{ErrorKind, Result};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Returns the built-in policy of that name, or else reads a workflow file.
pub fn load(name_or_file: &str) -> Result<Policy> {
    let path = Path::new(name_or_file);
    let result = match Policy::named(name_or_file) {
        Ok(policy) => policy.lint().map(|()| policy),
        Err(error) if !name_or_file.contains(['/', '.']) && !path.exists() => {
            return Err(error.kind.error(format!("{error}, or the path of a workflow file")));
        }
        Err(_) => match read_text(path) {
            Ok(text) => from_workflow(&path.file_stem().unwrap_or_default().to_string_lossy(), &text),
            Err(error) => Err(ErrorKind::InvalidRequest.error(format!("cannot read the file: {error}"))),
        },
    };
    result.map_err(|error| error.kind.error(format!("policy {name_or_file}: {error}")))
}

/// Reads UTF-8, or UTF-16 with a byte order mark.
fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_WORKFLOW_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    check_size(bytes.len()).map_err(|error| io::Error::other(error.message))?;
    let decode_utf16 = |to_unit: fn([u8; 2]) -> u16| {
        char::decode_utf16(bytes.as_chunks().0.iter().copied().map(to_unit)).collect::<Result<String, _>>().ok()
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => decode_utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => decode_utf16(u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };
    text.filter(|text| !text.contains('\0')).ok_or_else(|| io::Error::other("unknown text encoding; save it as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKFLOW: &str = "\
jobs:
  decide:
    steps:
      - {id: trust, uses: tangy/policy-bidder-only-me@v1}
      - {id: size, uses: tangy/policy-under-4-cpus@v1, with: {policy-args: {maxCpus: 8}}}
    outputs:
      allow: ${{ steps.trust.outputs.allow && steps.size.outputs.allow }}
";

    fn load_bytes(bytes: impl AsRef<[u8]>) -> Result<Policy> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        load(file.path().to_str().unwrap())
    }

    #[test]
    fn byte_order_marks_and_utf16_are_decoded() {
        let marked = format!("\u{feff}{WORKFLOW}");
        let utf16 = |to_bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(to_bytes).collect::<Vec<_>>();
        for bytes in [marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(load_bytes(bytes).unwrap().workflow, WORKFLOW);
        }
    }

    #[test]
    fn mistakes_in_a_workflow_are_named() {
        for (correct, mistake, expected) in [
            ("steps.size", "steps.sise", "job \"decide\": steps.sise.outputs.allow is not defined"),
            ("maxCpus: 8", "maxCpus: eight", "maxCpus must be an integer"),
            ("maxCpus", "maxCPUs", "unknown argument \"maxCPUs\""),
            ("policy-args", "args", "unknown input \"args\""),
            ("id: size", "id: trust", "two steps have the id \"trust\""),
            ("id: trust", "run: ls", "unknown field `run`"),
            ("only-me", "only-you", "unknown policy \"bidder-only-you\""),
            ("    outputs", "   outputs", "line 6"),
            (WORKFLOW, "", "the workflow is empty"),
            (WORKFLOW, &"#".repeat(20_000), "at most 16 KiB"),
        ] {
            let error = load_bytes(WORKFLOW.replace(correct, mistake)).unwrap_err();
            assert!(error.message.contains(expected), "{expected}: {error}");
        }
    }

    #[test]
    fn a_mistyped_name_is_distinguished_from_a_missing_file() {
        assert_eq!(load("bidder-mutuals"), Policy::named("bidder-mutuals"));
        assert!(load("opne").unwrap_err().message.contains("use one of open, "));
        assert!(load("missing.yaml").unwrap_err().message.starts_with("policy missing.yaml: cannot read the file"));
    }
}
