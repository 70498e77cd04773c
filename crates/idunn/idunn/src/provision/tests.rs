//! A host that is provisioned, in a directory.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::document::Document;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// A binding all of whose places are in a directory.
fn binding(directory: &Path, more: &str) -> Document<Binding> {
    let path = directory.display();
    let text = format!(
        "schema = \"gamecult.idunn.operator_binding.v2\"\ntarget = \"lantern\"\n\
         repository = {{ origin = \"{path}/origin\", minimum_revision = \"{:040}\" }}\n\
         runtime_identity.trust_anchor_store = \"{path}/anchors/lantern.cc\"\n\
         brakes = {{ deployment_store = \"{path}/stops/deployment.cc\", lifecycle_store = \"{path}/stops/life.cc\" }}\n\
         [workload]\ndriver = \"process\"\nstate_root = \"{path}/lantern/state\"\n\
         secret_files = {{ GAMECULT_RUNTIME_PRESENCE_IDENTITY = \"{path}/keys/lantern.cc\" }}\n{more}",
        0
    );
    Document::read("lantern.toml", text.as_bytes()).unwrap_or_else(|problems| panic!("{problems}"))
}

fn wrong(item: &Item) -> String {
    match item.look() {
        Standing::Wrong(why) | Standing::Weak(why) => why,
        other => panic!("{item}: {other:?}"),
    }
}

/// The group of everybody who runs tests: root's is refused.
fn group() -> &'static str {
    if rustix::process::geteuid().is_root() { "state_group = \"nogroup\"\n" } else { "" }
}

#[test]
fn what_is_missing_is_made_once_and_then_there() {
    let directory = test_support::tempdir();
    let binding = binding(directory.path(), group());
    for item in items(&binding) {
        // Two files may share a directory.
        if item.look() == Standing::Missing {
            item.make().unwrap_or_else(|why| panic!("{item}: {why}"));
        }
        assert_eq!(item.look(), Standing::There, "{item}");
    }
    assert!(crate::stops::deployment(&binding).iter().all(idunn_promotion::Stop::admits));
    let mode = |path| fs::metadata(directory.path().join(path)).unwrap().permissions().mode() & 0o7777;
    assert_eq!((mode("keys/lantern.cc"), mode("anchors/lantern.cc"), mode("stops")), (0o600, 0o644, 0o755));
    assert_eq!(mode("lantern/state"), if group().is_empty() { 0o700 } else { 0o2770 });
}

#[test]
fn state_that_no_process_could_write_twice_is_refused() {
    let directory = test_support::tempdir();
    let items = items(&binding(directory.path(), ""));
    let state = items.iter().find(|item| item.to_string().contains("lantern/state")).unwrap();
    if rustix::process::geteuid().is_root() {
        assert!(wrong(state).contains("workload.state_group"));
    } else {
        assert_eq!(state.look(), Standing::Missing);
    }
}

#[test]
fn a_directory_that_does_not_fit_is_left_as_it_is_with_a_command_that_helps() {
    let directory = test_support::tempdir();
    let file: AbsolutePath = directory.path().join("place/file").to_str().unwrap().parse().unwrap();
    let item = Item::Directory(Directory::around(&file).unwrap());
    let place = directory.path().join("place");
    fs::create_dir(&place).unwrap();
    for (mode, expected) in
        [(0o777, "chmod 0755"), (0o770, "chmod 0750"), (0o1777, "is everybody's"), (0o500, "keeps people out")]
    {
        fs::set_permissions(&place, Permissions::from_mode(mode)).unwrap();
        assert!(wrong(&item).contains(expected), "{mode:o}: {}", wrong(&item));
        assert_eq!(fs::metadata(&place).unwrap().permissions().mode() & 0o7777, mode);
    }
    fs::remove_dir(&place).unwrap();
    std::os::unix::fs::symlink("/", &place).unwrap();
    assert_eq!(wrong(&item), "it is no directory");
}

#[test]
fn a_key_and_its_anchor_belong_together() {
    let directory = test_support::tempdir();
    let identity = |more: &str| Item::Identity(Identity::of(&binding(directory.path(), more)));
    let item = identity("");
    for name in ["keys", "anchors"] {
        fs::create_dir(directory.path().join(name)).unwrap();
    }
    item.make().unwrap();
    let (key, anchor) = (directory.path().join("keys/lantern.cc"), directory.path().join("anchors/lantern.cc"));
    fs::rename(&key, directory.path().join("lost")).unwrap();
    assert!(wrong(&item).contains("vouches for a key that is not there"));
    idunn_runtime::SigningKey::create(&key, idunn_runtime::Role::Service).unwrap();
    assert!(wrong(&item).contains("vouches for another key"));
    fs::remove_file(&anchor).unwrap();
    assert_eq!(item.look(), Standing::Missing, "the anchor alone can be made again");
    item.make().unwrap();
    assert_eq!(item.look(), Standing::There);
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    assert!(wrong(&item).contains("others may open it"));
}

#[test]
fn what_was_made_beside_a_record_is_removed_and_nothing_else_is() {
    let directory = test_support::tempdir();
    let leases = directory.path().join("leases");
    let more = format!("[process_write_lease]\nrecord_path = \"{}/lantern\"\n", leases.display());
    let binding = binding(directory.path(), &more);
    fs::create_dir(&leases).unwrap();
    // The record goes when the lease is taken back, and its lock stays.
    for name in ["lantern.lock", "lantern.toml", "lanterns"] {
        fs::write(leases.join(name), "").unwrap();
    }
    let found = removal::remains(&binding, &crate::paths::Paths::below(directory.path())).unwrap();
    assert_eq!(found.len(), 1, "{found:?}");
    found[0].remove(&binding).unwrap();
    assert_eq!(
        ["lantern.lock", "lantern.toml", "lanterns"].map(|name| leases.join(name).exists()),
        [false, true, true]
    );
}

#[test]
fn what_only_the_operator_has_is_asked_for() {
    let directory = test_support::tempdir();
    let secret = directory.path().join("pager");
    let more = format!("incidents.webhook_file = {secret:?}\n");
    // A table of its own, after that of the workload.
    let binding = binding(directory.path(), &more.replace("incidents.", "[incidents]\n"));
    let item = items(&binding).pop().unwrap();
    assert!(wrong(&item).contains("only you can bring it"));
    fs::write(&secret, "https://example.org/hook").unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o644)).unwrap();
    assert!(wrong(&item).contains("others may read it"));
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    assert_eq!(item.look(), Standing::There);
}

#[test]
fn nobody_else_may_write_what_idunn_runs_or_where_the_lease_is() {
    let directory = test_support::tempdir();
    let (program, leases) = (directory.path().join("call"), directory.path().join("leases"));
    let more = format!(
        "[incidents]\ncommand = [{program:?}]\n[process_write_lease]\nrecord_path = \"{}/lantern\"\n",
        leases.display()
    );
    let binding = binding(directory.path(), &more);
    fs::write(&program, "").unwrap();
    fs::create_dir(&leases).unwrap();
    for path in [&program, &leases] {
        let item =
            || items(&binding).into_iter().find(|item| item.to_string().contains(path.to_str().unwrap())).unwrap();
        assert_eq!(item().look(), Standing::There);
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
        assert!(wrong(&item()).contains("chmod"), "{}", wrong(&item()));
    }
}

#[test]
fn operators_provision_a_target_and_hold_it_up() {
    let directory = test_support::tempdir();
    let bindings = directory.path().join("etc/idunn/bindings");
    fs::create_dir_all(&bindings).unwrap();
    fs::write(bindings.join("lantern.toml"), binding(directory.path(), group()).text()).unwrap();
    let run = |line: &str| {
        let root = directory.path().to_str().unwrap();
        // A keeper that finds nothing wrong.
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
    assert!(run("target greeter").unwrap_err().contains("it has: lantern"));
}
