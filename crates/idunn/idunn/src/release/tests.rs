//! That a release is there whole or not at all, and is what was sealed.

use super::{Manifest, ManifestSchema, ReleaseError, Releases, collect, seal};
use crate::command::Cancel;
use crate::declaration::Artifact;
use crate::disk::Room;
use idunn_runtime::Digest;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

fn artifact(source: &str, destination: &str, more: &str) -> Artifact {
    toml::from_str(&format!(
        "id = {destination:?}\nsource_kind = \"worktree-tree\"\nsource = {source:?}\ndestination = {destination:?}\n{more}"
    ))
    .unwrap()
}

fn manifest(transaction: &str, artifacts: Vec<super::Sealed>) -> Manifest {
    Manifest {
        schema: ManifestSchema::V1,
        transaction: transaction.parse().unwrap(),
        target: "website".parse().unwrap(),
        plan: Digest::of("plan"),
        revision: "0".repeat(40).parse().unwrap(),
        inputs: Vec::new(),
        artifacts,
    }
}

fn make(directory: &Path, transaction: &str) -> Digest {
    let (tree, release) = (directory.join("tree"), directory.join(transaction));
    fs::create_dir_all(tree.join("www/deep")).unwrap();
    fs::write(tree.join("www/deep/index.html"), "hello").unwrap();
    let _ = symlink("deep/index.html", tree.join("www/start"));
    fs::write(tree.join("program"), "#!/bin/sh\n").unwrap();
    fs::create_dir(&release).unwrap();
    let www = collect(&artifact("www", "www", ""), &tree, &release, &Room::any()).unwrap();
    let program = collect(&artifact("program", "run", "executable = true"), &tree, &release, &Room::any()).unwrap();
    assert_eq!(program.digest, Digest::of("#!/bin/sh\n"));
    seal(&release, &manifest(transaction, vec![www, program])).unwrap()
}

#[test]
fn a_release_is_installed_once_and_found_by_what_it_holds() {
    let directory = test_support::tempdir();
    let releases = Releases::open(&directory.path().join("releases")).unwrap();
    let (one, two) = (make(directory.path(), "tx-1"), make(directory.path(), "tx-2"));
    assert_ne!(one, two);
    releases.install(&one, &directory.path().join("tx-1")).unwrap();
    releases.install(&one, Path::new("/nonexistent")).unwrap();
    let path = releases.path(&one);
    assert_eq!(fs::read_to_string(path.join("www/start")).unwrap(), "hello");
    let mode = |name: &str| fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("run"), mode("www/deep/index.html")), (0o555, 0o444));
    assert_eq!(releases.verify(&one).unwrap().transaction.as_str(), "tx-1");
    assert!(matches!(releases.install(&two, &directory.path().join("tx-1")), Err(ReleaseError::Unsound(_))));
    assert_eq!(releases.list().unwrap(), [one]);
    releases.install(&two, &directory.path().join("tx-2")).unwrap();
    assert_eq!(releases.list().unwrap(), [two, one]);
    releases.prune(&one).unwrap();
    releases.prune(&one).unwrap();
    assert_eq!(releases.list().unwrap(), [two]);
    super::remove(directory.path()).unwrap();
}

#[test]
fn a_release_that_was_changed_is_not_taken_for_itself() {
    let directory = test_support::tempdir();
    let releases = Releases::open(&directory.path().join("releases")).unwrap();
    let id = make(directory.path(), "tx-1");
    releases.install(&id, &directory.path().join("tx-1")).unwrap();
    let program = releases.path(&id).join("run");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(&program, "#!/bin/false\n").unwrap();
    assert!(matches!(releases.verify(&id), Err(ReleaseError::Unsound(_))));
    super::remove(directory.path()).unwrap();
}

#[test]
fn what_an_interrupted_installation_left_is_replaced_or_swept() {
    let directory = test_support::tempdir();
    let releases = Releases::open(&directory.path().join("releases")).unwrap();
    let id = make(directory.path(), "tx-1");
    let half = directory.path().join("releases").join(format!(".{}", id.hex()));
    fs::create_dir(&half).unwrap();
    fs::write(half.join("run"), "half").unwrap();
    assert_eq!(releases.list().unwrap(), []);
    releases.sweep().unwrap();
    assert!(!half.exists());
    fs::create_dir(&half).unwrap();
    releases.install(&id, &directory.path().join("tx-1")).unwrap();
    releases.verify(&id).unwrap();
    assert!(!half.exists());
    super::remove(directory.path()).unwrap();
}

#[test]
fn artifacts_are_files_of_their_own_tree() {
    let directory = test_support::tempdir();
    let (tree, release) = (directory.path().join("tree"), directory.path().join("release"));
    fs::create_dir_all(tree.join("links")).unwrap();
    fs::create_dir(&release).unwrap();
    symlink("/etc", tree.join("etc")).unwrap();
    symlink("../../outside", tree.join("links/up")).unwrap();
    fs::write(tree.join("file"), "x").unwrap();
    let made = std::process::Command::new("mkfifo").arg(tree.join("pipe")).status().unwrap();
    assert!(made.success());
    let small = Room::new(0, Cancel::default());
    let error = collect(&artifact("file", "small", ""), &tree, &release, &small).unwrap_err().to_string();
    assert!(error.contains("larger than it may be"), "{error}");
    let wrong = format!("expected_sha256 = {:?}", "0".repeat(64));
    for (source, more, expected) in [
        ("etc/hostname", "", "is a link that leads out of the source"),
        ("links", "", "leads out of its tree"),
        ("missing", "", "No such file"),
        ("pipe", "", "Not a directory"),
        ("file", wrong.as_str(), "and the recipe expects"),
    ] {
        let error = collect(
            &artifact(source, &format!("to-{}", source.replace('/', "-")), more),
            &tree,
            &release,
            &Room::any(),
        );
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{source}: {error}");
    }
}
