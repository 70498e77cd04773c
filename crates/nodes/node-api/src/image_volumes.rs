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
const MESSAGE_SEPARATOR: &str = "; all of its volumes are ";
const MAX_DECLARED: usize = 32;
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

/// Returns the first of the `declared` paths as absolute paths.
pub fn normalized<'a>(declared: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    declared.into_iter().flat_map(|path| uncovered([path], [])).take(MAX_DECLARED).collect()
}

/// The content of the message of a container with [`MISSING_REASON`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The paths that need a mount.
    pub missing: Vec<String>,
    /// All volumes of the image, which tell an added one from one that has moved.
    pub declared: Vec<String>,
}

impl Report {
    /// Returns `None` if each of the `declared` paths is at or below a `covered` one.
    pub fn new<'a>(declared: &[&'a str], covered: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let missing = uncovered(declared.iter().copied(), covered);
        (!missing.is_empty()).then(|| Self { missing, declared: normalized(declared.iter().copied()) })
    }

    /// Returns the container's message.
    pub fn message(&self) -> String {
        let missing = serde_json::json!(self.missing);
        format!("{MESSAGE_PREFIX}{missing}{MESSAGE_SEPARATOR}{}", serde_json::json!(self.declared))
    }

    /// Parses a [`Self::message`].
    pub fn parse(message: &str) -> Option<Self> {
        let (missing, declared) = message.strip_prefix(MESSAGE_PREFIX)?.split_once(MESSAGE_SEPARATOR)?;
        Some(Self { missing: serde_json::from_str(missing).ok()?, declared: serde_json::from_str(declared).ok()? })
    }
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
        let message =
            r#"the image keeps data in directories without a volume: ["/a b"]; all of its volumes are ["/a b","/c"]"#;
        let report = Report::new(&["/a b/", "c"], ["/c"]).unwrap();
        assert_eq!(report.message(), message);
        assert_eq!(Report::parse(message), Some(report));
        assert_eq!(Report::parse("[\"/a\"]"), None);
    }
}
