//! Tests of assembling, installing and verifying releases: directories of build artifacts with a manifest of their
//! digests.

use super::{InstalledReleases, Manifest, ManifestSchema, ReleaseError, collect, write_manifest};
use crate::config::recipe::Artifact;
use crate::system::command::CancelToken;
use crate::system::disk::WriteBudget;
use idunn_runtime::Digest;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

fn artifact(source: &str, destination: &str, extra: &str) -> Artifact {
    toml::from_str(&format!(
        "id = {destination:?}\nsource_kind = \"worktree-tree\"\nsource = {source:?}\ndestination = {destination:?}\n{extra}"
    ))
    .unwrap()
}

fn manifest(deployment_id: &str, artifacts: Vec<super::ManifestArtifact>) -> Manifest {
    Manifest {
        schema: ManifestSchema::V1,
        transaction: deployment_id.parse().unwrap(),
        target: "website".parse().unwrap(),
        plan: Digest::of("plan"),
        revision: "0".repeat(40).parse().unwrap(),
        inputs: Vec::new(),
        artifacts,
    }
}

/// Collects two artifacts into the subdirectory `deployment_id`, writes their manifest, and returns the release ID. The
/// manifest includes `deployment_id`, so each one yields a different release.
fn build_release(directory: &Path, deployment_id: &str) -> Digest {
    let (tree, release) = (directory.join("tree"), directory.join(deployment_id));
    fs::create_dir_all(tree.join("www/deep")).unwrap();
    fs::write(tree.join("www/deep/index.html"), "hello").unwrap();
    let _ = symlink("deep/index.html", tree.join("www/start"));
    fs::write(tree.join("program"), "#!/bin/sh\n").unwrap();
    fs::create_dir(&release).unwrap();
    let www = collect(&artifact("www", "www", ""), &tree, &release, &WriteBudget::unlimited()).unwrap();
    let program =
        collect(&artifact("program", "run", "executable = true"), &tree, &release, &WriteBudget::unlimited()).unwrap();
    assert_eq!(program.digest, Digest::of("#!/bin/sh\n"));
    write_manifest(&release, &manifest(deployment_id, vec![www, program])).unwrap()
}

#[test]
fn install_and_prune_are_idempotent() {
    let directory = test_support::tempdir();
    let releases = InstalledReleases::open(&directory.path().join("releases")).unwrap();
    let (first, second) = (build_release(directory.path(), "tx-1"), build_release(directory.path(), "tx-2"));
    assert_ne!(first, second);
    releases.install(&first, &directory.path().join("tx-1")).unwrap();
    releases.install(&first, Path::new("/nonexistent")).unwrap();
    let path = releases.path(&first);
    assert_eq!(fs::read_to_string(path.join("www/start")).unwrap(), "hello");
    let mode = |name: &str| fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("run"), mode("www/deep/index.html")), (0o555, 0o444));
    assert_eq!(releases.verify(&first).unwrap().transaction.as_str(), "tx-1");
    // `Unsound` means that the files do not match the release ID.
    assert!(matches!(releases.install(&second, &directory.path().join("tx-1")), Err(ReleaseError::Unsound(_))));
    assert_eq!(releases.list().unwrap(), [first]);
    releases.install(&second, &directory.path().join("tx-2")).unwrap();
    assert_eq!(releases.list().unwrap(), [second, first]);
    releases.prune(&first).unwrap();
    releases.prune(&first).unwrap();
    assert_eq!(releases.list().unwrap(), [second]);
    super::remove(directory.path()).unwrap();
}

#[test]
fn verify_detects_modified_files() {
    let directory = test_support::tempdir();
    let releases = InstalledReleases::open(&directory.path().join("releases")).unwrap();
    let id = build_release(directory.path(), "tx-1");
    releases.install(&id, &directory.path().join("tx-1")).unwrap();
    let program = releases.path(&id).join("run");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(&program, "#!/bin/false\n").unwrap();
    assert!(matches!(releases.verify(&id), Err(ReleaseError::Unsound(_))));
    super::remove(directory.path()).unwrap();
}

#[test]
fn interrupted_installations_are_cleaned_up() {
    let directory = test_support::tempdir();
    let releases = InstalledReleases::open(&directory.path().join("releases")).unwrap();
    let id = build_release(directory.path(), "tx-1");
    let partial = directory.path().join("releases").join(format!(".{}", id.hex()));
    fs::create_dir(&partial).unwrap();
    fs::write(partial.join("run"), "half").unwrap();
    assert_eq!(releases.list().unwrap(), []);
    releases.sweep().unwrap();
    assert!(!partial.exists());
    fs::create_dir(&partial).unwrap();
    releases.install(&id, &directory.path().join("tx-1")).unwrap();
    releases.verify(&id).unwrap();
    assert!(!partial.exists());
    super::remove(directory.path()).unwrap();
}

#[test]
fn rejects_invalid_artifacts() {
    let directory = test_support::tempdir();
    let (tree, release) = (directory.path().join("tree"), directory.path().join("release"));
    fs::create_dir_all(tree.join("links")).unwrap();
    fs::create_dir(&release).unwrap();
    symlink("/etc", tree.join("etc")).unwrap();
    symlink("../../outside", tree.join("links/up")).unwrap();
    fs::write(tree.join("file"), "x").unwrap();
    let created = std::process::Command::new("mkfifo").arg(tree.join("pipe")).status().unwrap();
    assert!(created.success());
    let empty_budget = WriteBudget::new(0, CancelToken::default());
    let error = collect(&artifact("file", "small", ""), &tree, &release, &empty_budget).unwrap_err().to_string();
    assert!(error.contains("exceeds the size limit"), "{error}");
    let wrong_digest = format!("expected_sha256 = {:?}", "0".repeat(64));
    for (source, extra, expected) in [
        ("etc/hostname", "", "is a symlink that points outside the source"),
        ("links", "", "points outside its tree"),
        ("missing", "", "No such file"),
        ("pipe", "", "Not a directory"),
        ("file", wrong_digest.as_str(), "and the recipe expects"),
    ] {
        let error = collect(
            &artifact(source, &format!("to-{}", source.replace('/', "-")), extra),
            &tree,
            &release,
            &WriteBudget::unlimited(),
        );
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{source}: {error}");
    }
}

#[test]
fn only_the_listed_members_are_executable() {
    let directory = test_support::tempdir();
    let root = directory.path();
    fs::create_dir_all(root.join("tools/bin")).unwrap();
    fs::write(root.join("tools/bin/listed"), "").unwrap();
    fs::write(root.join("tools/other"), "").unwrap();
    fs::set_permissions(root.join("tools/other"), fs::Permissions::from_mode(0o755)).unwrap();
    symlink("other", root.join("tools/link")).unwrap();
    let collect_with = |member: &str, destination: &str| {
        let members = format!("executable_members = [{member:?}]");
        collect(&artifact("tools", destination, &members), root, root, &WriteBudget::unlimited())
    };
    let collected = collect_with("bin/listed", "copy").unwrap();
    assert_eq!(collected.digest, super::digest(&root.join("copy")).unwrap());
    let mode = |name: &str| fs::metadata(root.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("copy/bin/listed"), mode("copy/other")), (0o555, 0o444));
    for member in ["link", "bin", "absent"] {
        assert!(collect_with(member, member).unwrap_err().to_string().contains("not a regular file"), "{member}");
    }
}
