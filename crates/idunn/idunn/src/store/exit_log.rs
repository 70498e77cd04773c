//! The format of the file that keeps the output of a service's most recently exited processes, for `idunn logs`.
//!
//! Each entry is a line `--- process INSTANCE_ID, ended`, followed by that process's output.

use idunn_runtime::Digest;

const HEADING: &str = "--- process ";
/// The number of processes whose output is kept. One is not enough, because a draining process can exit after its
/// successor has crashed.
const RETAINED_ENTRIES: usize = 3;

/// Adds a process's output and drops the oldest entries. Repeating it replaces the entry.
pub(crate) fn append(log: &str, instance: &Digest, output: &str) -> String {
    let entry = format!("{}{}\n", title(instance), output.trim_end_matches('\n'));
    let entries: Vec<&str> =
        log.split(HEADING).skip(1).filter(|old| !old.starts_with(&title(instance))).chain([&*entry]).collect();
    entries[entries.len().saturating_sub(RETAINED_ENTRIES)..].iter().flat_map(|entry| [HEADING, entry]).collect()
}

/// Returns the output of one process.
pub(crate) fn find<'a>(log: &'a str, instance: &Digest) -> Option<&'a str> {
    log.split(HEADING).find_map(|entry| entry.strip_prefix(&title(instance)))
}

fn title(instance: &Digest) -> String {
    format!("{instance}, ended\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_three_processes_are_kept() {
        let log =
            ["a", "b", "c", "d", "d"].iter().fold(String::new(), |log, name| append(&log, &Digest::of(name), name));
        assert_eq!(
            ["a", "b", "c", "d"].map(|name| find(&log, &Digest::of(name))),
            [None, Some("b\n"), Some("c\n"), Some("d\n")]
        );
    }
}
