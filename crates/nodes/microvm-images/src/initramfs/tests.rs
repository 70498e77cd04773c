//! Tests of the cpio format and of agent validation.
#![allow(clippy::unwrap_used)]

use super::*;
use std::path::Path;

#[test]
fn entries_are_aligned_and_named() {
    let mut archive = CpioArchive::default();
    archive.add("dev", DIRECTORY_MODE, b"");
    archive.add("init", EXECUTABLE_MODE, b"12345");
    let bytes = archive.finish();
    assert_eq!(bytes.len() % 512, 0);
    let (mut offset, mut entries) = (0, Vec::new());
    loop {
        // A header has 110 bytes. Its hexadecimal fields 1, 6 and 11 are the mode, the file size and the name size.
        let header = std::str::from_utf8(&bytes[offset..offset + 110]).unwrap();
        assert!(header.starts_with("070701"));
        let field = |index: usize| usize::from_str_radix(&header[6 + index * 8..][..8], 16).unwrap();
        let name_end = offset + 110 + field(11);
        let name = std::str::from_utf8(&bytes[offset + 110..name_end - 1]).unwrap();
        if name == "TRAILER!!!" {
            break;
        }
        let content_start = name_end.next_multiple_of(4);
        entries.push((name.to_owned(), field(1), bytes[content_start..content_start + field(6)].to_vec()));
        offset = (content_start + field(6)).next_multiple_of(4);
    }
    assert_eq!(entries, [("dev".to_owned(), 0o040_755, vec![]), ("init".to_owned(), 0o100_755, b"12345".to_vec())]);
}

#[test]
fn an_agent_that_cannot_be_pid_1_is_refused_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let agent_error = |path: &Path| read_agent(&CacheOptions::new("", path)).unwrap_err().to_string();
    assert!(agent_error(&dir.path().join("absent")).contains("No such file"));
    assert!(agent_error(dir.path()).contains("not a file"));
    let script = dir.path().join("script");
    fs::write(&script, "#!/bin/sh\n").unwrap();
    assert!(agent_error(&script).contains("not an x86-64"));
    // The test executable is dynamically linked.
    assert!(agent_error(&std::env::current_exe().unwrap()).contains("dynamically"));
    let foreign = *Architecture::ALL.iter().find(|architecture| **architecture != Architecture::NATIVE).unwrap();
    let options = CacheOptions::new("", std::env::current_exe().unwrap()).with_architecture(foreign);
    assert!(read_agent(&options).unwrap_err().to_string().ends_with(&format!("but the guests are {foreign}")));
}
