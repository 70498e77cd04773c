//! Reads environment variables from files in a Pod's volumes (`fileKeyRef`).

use crate::rootdir::RootDir;
use k8s_openapi::api::core::v1::Container;
use std::collections::BTreeMap;
use std::path::Path;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// File contents by volume name and path. A missing file is empty.
pub(super) type EnvFiles = BTreeMap<(String, String), Vec<u8>>;

/// Reads the files that a container references. Symlinks cannot leave their volume. Blocks.
pub(super) fn read_all(volumes_dir: &Path, container: &Container) -> Result<EnvFiles, String> {
    let mut files = EnvFiles::new();
    for selector in
        container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()?.file_key_ref.as_ref())
    {
        let (volume, path) = (&selector.volume_name, &selector.path);
        if !api_values::names::dns1123_label(volume).is_empty() {
            return Err(format!("{volume:?} is not a volume name"));
        }
        let content = RootDir::open(&volumes_dir.join(volume))
            .and_then(|root| root.read(Path::new(path), MAX_FILE_BYTES + 1))
            .map_err(|error| format!("cannot read {path:?} in volume {volume:?}: {error}"))?
            .unwrap_or_default();
        if content.len() as u64 > MAX_FILE_BYTES {
            return Err(format!("{path:?} in volume {volume:?} is larger than {MAX_FILE_BYTES} bytes"));
        }
        files.insert((volume.clone(), path.clone()), content);
    }
    Ok(files)
}

/// Looks up a key in a file of `KEY='value'` entries and `#` comments. A value is literal and may span lines.
pub(super) fn find_value<'a>(content: &'a [u8], key: &str) -> Result<Option<&'a [u8]>, String> {
    let mut rest = content.trim_ascii_start();
    while !rest.is_empty() {
        if rest.starts_with(b"#") {
            rest = split_once(rest, b'\n').unwrap_or_default().1.trim_ascii_start();
            continue;
        }
        let malformed = || {
            let line = content[..content.len() - rest.len()].split(|byte| *byte == b'\n').count();
            format!("line {line} does not have the form KEY='value'")
        };
        let (name, quoted) = split_once(rest, b'=').ok_or_else(malformed)?;
        if name.contains(&b'\n') {
            return Err(malformed());
        }
        let after_quote = quoted.strip_prefix(b"'").ok_or_else(malformed)?;
        let (value, after) = split_once(after_quote, b'\'').ok_or_else(malformed)?;
        if name == key.as_bytes() {
            return Ok(Some(value));
        }
        rest = after.trim_ascii_start();
    }
    Ok(None)
}

fn split_once(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let index = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..index], &bytes[index + 1..]))
}

#[cfg(test)]
mod tests {
    use super::find_value;

    #[test]
    fn values_are_single_quoted_and_literal() {
        let file = "# comment\r\n  A='$x \"y\"' # note\r\n\nB='one\nC=two'\nEMPTY=''";
        let values = ["A", "B", "C", "EMPTY"].map(|key| find_value(file.as_bytes(), key).unwrap());
        assert_eq!(
            values,
            [Some("$x \"y\""), Some("one\nC=two"), None, Some("")].map(|value| value.map(str::as_bytes))
        );
        for invalid in ["A='1'\nB=2\nC='3'", "\nC='unterminated"] {
            assert_eq!(find_value(invalid.as_bytes(), "C").unwrap_err(), "line 2 does not have the form KEY='value'");
        }
    }
}
