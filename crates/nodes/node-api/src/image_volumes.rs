//! Keeps a container from writing its data to a `VOLUME` that has no mount.
//!
//! Only the node is certain to read the image that it runs, whatever its registry and its credentials. It reports the missing
//! mounts instead of starting the container, and the controller of releases adds them.

/// If a Pod has this annotation, its first container starts only if each `VOLUME` of its image is at or below a mount. The
/// value is a JSON list of the paths that need none.
pub const REQUIRE_ANNOTATION: &str = "socialweb.computer/require-image-volumes";
/// The reason of a container that waits for those mounts.
pub const MISSING_REASON: &str = "ImageVolumesMissing";

const MESSAGE_PREFIX: &str = "the image keeps data in directories without a volume: ";
/// Further paths are reported once these have their mounts.
const MAX_REPORTED: usize = 16;
const MAX_PATH_BYTES: usize = 1024;

/// Returns the paths in the value of [`REQUIRE_ANNOTATION`].
pub fn exempt_paths(annotation: &str) -> Vec<String> {
    serde_json::from_str(annotation).unwrap_or_default()
}

/// Returns the `declared` paths that are neither at nor below one of the `covered` ones, as absolute paths. A path below
/// another result is omitted.
pub fn uncovered<'a>(
    declared: impl IntoIterator<Item = &'a str>,
    covered: impl IntoIterator<Item = &'a str>,
) -> Vec<String> {
    let covered: Vec<Vec<&str>> = covered.into_iter().map(segments).collect();
    let mut declared: Vec<Vec<&str>> = declared.into_iter().filter(|path| can_mount(path)).map(segments).collect();
    declared.retain(|path| !path.is_empty());
    declared.sort();
    let mut missing: Vec<Vec<&str>> = Vec::new();
    for path in declared {
        let has_mount = covered.iter().chain(&missing).any(|mount| path.starts_with(mount));
        if !has_mount && missing.len() < MAX_REPORTED {
            missing.push(path);
        }
    }
    missing.iter().map(|path| format!("/{}", path.join("/"))).collect()
}

fn can_mount(path: &str) -> bool {
    path.len() < MAX_PATH_BYTES && !path.contains(char::is_control)
}

fn segments(path: &str) -> Vec<&str> {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    segments
}

/// Returns the message of a container with [`MISSING_REASON`].
pub fn missing_message(paths: &[String]) -> String {
    format!("{MESSAGE_PREFIX}{}", serde_json::json!(paths))
}

/// Returns the paths in a [`missing_message`].
pub fn parse_missing(message: &str) -> Vec<String> {
    let list = message.strip_prefix(MESSAGE_PREFIX).unwrap_or_default();
    serde_json::from_str(list).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declared_volume_needs_a_mount_at_or_above_it() {
        for (mount, is_kept) in [("/srv/data", true), ("/srv/", true), ("/srv/dat", false), ("/srv/data/a", false)] {
            assert_eq!(uncovered(["/srv/data/"], [mount]).is_empty(), is_kept, "{mount}");
        }
        assert_eq!(uncovered(["/a/b", "a", "/", "/c/../d/.", "/e\n"], []), ["/a", "/d"]);
    }

    #[test]
    fn the_message_keeps_its_text() {
        let message = r#"the image keeps data in directories without a volume: ["/a b","/c"]"#;
        assert_eq!(parse_missing(message), ["/a b", "/c"]);
        assert_eq!(missing_message(&parse_missing(message)), message);
        assert!(parse_missing("[\"/a\"]").is_empty());
    }
}
