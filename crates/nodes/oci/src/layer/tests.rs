//! Reads archives written by GNU tar, gzip and zstd, and damaged ones.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use super::*;

fn read_all(mut archive: &[u8]) -> Result<Vec<(Entry, Vec<u8>)>, Error> {
    let mut entries = Vec::new();
    let options = ImageOptions { max_unpacked_bytes: 8 << 20, ..ImageOptions::default() };
    read(&mut archive, &options, &mut |entry, content| {
        entries.push((entry, read_bytes(content, u64::MAX)?));
        Ok(())
    })?;
    Ok(entries)
}

fn run_shell(directory: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

fn archive_with_pax(records: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_pax_extensions(records.iter().copied()).unwrap();
    let mut header = Header::new_ustar();
    header.set_size(5);
    builder.append_data(&mut header, "file", b"hello".as_slice()).unwrap();
    builder.into_inner().unwrap()
}

#[test]
fn long_names_large_ids_and_sparse_files_are_read_in_every_format() {
    let directory = tempfile::tempdir().unwrap();
    let name = "n".repeat(200);
    let file = std::fs::File::create(directory.path().join(&name)).unwrap();
    (1..30).for_each(|extent| file.write_all_at(b"data", extent * 20_000).unwrap());
    file.set_len(700_000).unwrap();
    let content = std::fs::read(directory.path().join(&name)).unwrap();
    // The last filter writes two frames, each after a skippable frame.
    let chunked = r"split -n 2 a part; for p in part*; do printf 'P*M\030\002\0\0\0xx'; zstd -c $p; done";
    for format in ["gnu", "posix"] {
        for filter in ["cat a", "gzip -c a", "zstd -c a", chunked] {
            let script = format!("tar -cSf a --format={format} --owner=:3000000 ./{name}; {filter}");
            let [(entry, actual)] = &read_all(&run_shell(directory.path(), &script)).unwrap()[..] else {
                panic!("{script}")
            };
            assert_eq!((&entry.path[..], entry.metadata.uid), (name.as_bytes(), 3_000_000), "{script}");
            assert!(entry.kind == Kind::File(700_000) && *actual == content, "{script}");
        }
    }
}

#[test]
fn xattr_values_may_contain_newlines_and_overlay_xattrs_are_dropped() {
    let archive =
        archive_with_pax(&[("SCHILY.xattr.user.a", b"\n=\0\n"), ("SCHILY.xattr.trusted.overlay.opaque", b"y")]);
    assert_eq!(read_all(&archive).unwrap()[0].0.metadata.xattrs, [(b"user.a".to_vec(), b"\n=\0\n".to_vec())]);
}

#[test]
fn missing_padding_is_accepted_but_missing_data_is_not() {
    let archive = archive_with_pax(&[]);
    // The header ends at byte 512, and the file's data at byte 517.
    for length in [517, 600, 1024, 1030] {
        assert_eq!(read_all(&archive[..length]).unwrap()[0].1, b"hello");
    }
    for length in [100, 512, 516] {
        assert!(read_all(&archive[..length]).unwrap_err().to_string().contains("corrupt layer"));
    }
}

#[test]
fn oversized_and_escaping_entries_are_refused() {
    for record in [("comment", &vec![b'x'; 2 << 20][..]), ("path", &[b'x'; 4096]), ("size", b"18446744073709551615")] {
        assert!(matches!(read_all(&archive_with_pax(&[record])), Err(Error::TooLarge(_))), "{}", record.0);
    }
    for (key, value) in [("path", "a/../../b"), ("path", "a\0"), ("uid", "4294967295"), ("GNU.sparse.realsize", "9")] {
        assert!(matches!(read_all(&archive_with_pax(&[(key, value.as_bytes())])), Err(Error::Malformed(_))), "{value}");
    }
}

#[test]
fn damage_at_any_byte_gives_entries_or_a_corruption_error() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("a"), archive_with_pax(&[("path", b"x/y")])).unwrap();
    for script in ["cat a", "gzip -c a", "zstd -c a"] {
        let archive = run_shell(directory.path(), script);
        for index in 0..archive.len() {
            let mut damaged = archive.clone();
            damaged[index] ^= 0x15;
            let result = read_all(&damaged);
            assert!(matches!(result, Ok(_) | Err(Error::Malformed(_))), "{script}, byte {index}: {result:?}");
        }
    }
}
