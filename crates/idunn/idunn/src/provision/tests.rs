//! Tests of provisioning in a temporary directory.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::config::document::Document;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Returns a binding whose paths are in `directory`.
fn binding(directory: &Path, extra: &str) -> Document<Binding> {
    let path = directory.display();
    let text = format!(
        "schema = \"gamecult.idunn.operator_binding.v2\"\ntarget = \"lantern\"\n\
         repository = {{ origin = \"{path}/origin\", minimum_revision = \"{:040}\" }}\n\
         runtime_identity.trust_anchor_store = \"{path}/anchors/lantern.cc\"\n\
         brakes = {{ deployment_store = \"{path}/stops/deployment.cc\", lifecycle_store = \"{path}/stops/life.cc\" }}\n\
         [workload]\ndriver = \"process\"\nstate_root = \"{path}/lantern/state\"\n\
         secret_files = {{ GAMECULT_RUNTIME_PRESENCE_IDENTITY = \"{path}/keys/lantern.cc\" }}\n{extra}",
        0
    );
    Document::read("lantern.toml", text.as_bytes()).unwrap_or_else(|problems| panic!("{problems}"))
}

fn problem(item: &Item) -> String {
    match item.check() {
        ItemStatus::Invalid(reason) | ItemStatus::Warning(reason) => reason,
        other => panic!("{item}: {other:?}"),
    }
}

/// Returns the `state_group` setting, which is required when the tests run as root.
fn group() -> &'static str {
    if rustix::process::geteuid().is_root() { "state_group = \"nogroup\"\n" } else { "" }
}

#[test]
fn creates_missing_resources() {
    let directory = test_support::tempdir();
    let binding = binding(directory.path(), group());
    for item in items(&binding) {
        // Two files may share a directory.
        if item.check() == ItemStatus::Missing {
            item.create().unwrap_or_else(|reason| panic!("{item}: {reason}"));
        }
        assert_eq!(item.check(), ItemStatus::Present, "{item}");
    }
    assert!(crate::store::brakes::deployment(&binding).iter().all(idunn_promotion::Stop::admits));
    let mode = |path| fs::metadata(directory.path().join(path)).unwrap().permissions().mode() & 0o7777;
    assert_eq!((mode("keys/lantern.cc"), mode("anchors/lantern.cc"), mode("stops")), (0o600, 0o644, 0o755));
    assert_eq!(mode("lantern/state"), if group().is_empty() { 0o700 } else { 0o2770 });
}

#[test]
fn state_requires_a_group_when_running_as_root() {
    let directory = test_support::tempdir();
    let items = items(&binding(directory.path(), ""));
    let state = items.iter().find(|item| item.to_string().contains("lantern/state")).unwrap();
    if rustix::process::geteuid().is_root() {
        assert!(problem(state).contains("workload.state_group"));
    } else {
        assert_eq!(state.check(), ItemStatus::Missing);
    }
}

#[test]
fn reports_but_does_not_change_a_misconfigured_directory() {
    let directory = test_support::tempdir();
    let file: AbsolutePath = directory.path().join("place/file").to_str().unwrap().parse().unwrap();
    let item = Item::Directory(Directory::parent_of(&file).unwrap());
    let path = directory.path().join("place");
    fs::create_dir(&path).unwrap();
    for (mode, expected) in
        [(0o777, "chmod 0755"), (0o770, "chmod 0750"), (0o1777, "is a shared directory"), (0o500, "too restrictive")]
    {
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        assert!(problem(&item).contains(expected), "{mode:o}: {}", problem(&item));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, mode);
    }
    fs::remove_dir(&path).unwrap();
    std::os::unix::fs::symlink("/", &path).unwrap();
    assert_eq!(problem(&item), "it is not a directory");
}

#[test]
fn key_and_anchor_must_match() {
    let directory = test_support::tempdir();
    let identity = |extra: &str| Item::Identity(Identity::of(&binding(directory.path(), extra)));
    let item = identity("");
    for name in ["keys", "anchors"] {
        fs::create_dir(directory.path().join(name)).unwrap();
    }
    item.create().unwrap();
    let (key, anchor) = (directory.path().join("keys/lantern.cc"), directory.path().join("anchors/lantern.cc"));
    fs::rename(&key, directory.path().join("lost")).unwrap();
    assert!(problem(&item).contains("its key is missing"));
    idunn_runtime::SigningKey::create(&key, idunn_runtime::Role::Service).unwrap();
    assert!(problem(&item).contains("is for another key"));
    fs::remove_file(&anchor).unwrap();
    assert_eq!(item.check(), ItemStatus::Missing, "the anchor alone can be made again");
    item.create().unwrap();
    assert_eq!(item.check(), ItemStatus::Present);
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    assert!(problem(&item).contains("others may open it"));
}

#[test]
fn removes_a_records_lock_but_not_similar_names() {
    let directory = test_support::tempdir();
    let leases = directory.path().join("leases");
    let extra = format!("[process_write_lease]\nrecord_path = \"{}/lantern\"\n", leases.display());
    let binding = binding(directory.path(), &extra);
    fs::create_dir(&leases).unwrap();
    // Revoking a lease removes its record but keeps its lock file.
    for name in ["lantern.lock", "lantern.toml", "lanterns"] {
        fs::write(leases.join(name), "").unwrap();
    }
    let found = removal::resources(&binding, &crate::system::paths::Paths::below(directory.path())).unwrap();
    assert_eq!(found.len(), 1, "{found:?}");
    found[0].remove(&binding).unwrap();
    assert_eq!(
        ["lantern.lock", "lantern.toml", "lanterns"].map(|name| leases.join(name).exists()),
        [false, true, true]
    );
}

#[test]
fn checks_operator_supplied_secrets() {
    let directory = test_support::tempdir();
    let secret = directory.path().join("pager");
    let extra = format!("incidents.webhook_file = {secret:?}\n");
    // Start a new table after `[workload]`.
    let binding = binding(directory.path(), &extra.replace("incidents.", "[incidents]\n"));
    let item = items(&binding).pop().unwrap();
    assert!(problem(&item).contains("you must supply it"));
    fs::write(&secret, "https://example.org/hook").unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o644)).unwrap();
    assert!(problem(&item).contains("other users can read it"));
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    assert_eq!(item.check(), ItemStatus::Present);
}

#[test]
fn rejects_world_writable_programs_and_lease_directories() {
    let directory = test_support::tempdir();
    let (program, leases) = (directory.path().join("call"), directory.path().join("leases"));
    let extra = format!(
        "[incidents]\ncommand = [{program:?}]\n[process_write_lease]\nrecord_path = \"{}/lantern\"\n",
        leases.display()
    );
    let binding = binding(directory.path(), &extra);
    fs::write(&program, "").unwrap();
    fs::create_dir(&leases).unwrap();
    for path in [&program, &leases] {
        let item =
            || items(&binding).into_iter().find(|item| item.to_string().contains(path.to_str().unwrap())).unwrap();
        assert_eq!(item().check(), ItemStatus::Present);
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
        assert!(problem(&item()).contains("chmod"), "{}", problem(&item()));
    }
}

#[test]
fn cli_provisions_a_target_and_manages_its_brakes() {
    let directory = test_support::tempdir();
    let bindings = directory.path().join("etc/idunn/bindings");
    fs::create_dir_all(&bindings).unwrap();
    fs::write(bindings.join("lantern.toml"), binding(directory.path(), group()).text()).unwrap();
    let run = |line: &str| {
        let root = directory.path().to_str().unwrap();
        // `/bin/true` stands in for a keeper whose self-check passes.
        let line = line.replace("target lantern", "target lantern --keeper /bin/true");
        let words = ["idunn-provision", "--root", root].into_iter().chain(line.split(' '));
        command::dispatch(&clap::Parser::parse_from(words)).map_err(|error| error.to_string())
    };
    for (line, answer) in [
        ("target lantern --dry-run", false),
        ("target lantern --yes", true),
        ("target lantern", true),
        ("deployment-brake-status lantern", true),
        ("deployment-brake-engage lantern --reason audit", true),
        ("deployment-brake-status lantern", false),
        ("lifecycle-brake-status lantern", true),
        ("deployment-brake-clear lantern", true),
        ("deployment-brake-status lantern", true),
    ] {
        assert_eq!(run(line), Ok(answer), "{line}");
    }
    assert!(run("target greeter").unwrap_err().contains("known targets: lantern"));
}
