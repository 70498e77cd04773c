//! Tests of provisioning in a temporary directory.
//!
//! Provisioning checks and creates the host resources that a binding, the operator's configuration of a service, needs.
//! These include a signing key, its anchor (a file with the public key), and the directory for brakes, the
//! files that pause deployments and restarts. A lease file names the process that may write the service's data.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::config::document::Document;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::ExitCode;

/// Returns a binding whose paths are in `directory`.
fn binding(directory: &Path, extra: &str) -> Document<Binding> {
    let path = directory.display();
    let text = format!(
        "schema = \"gamecult.idunn.operator_binding.v2\"\ntarget = \"lantern\"\n\
         repository = {{ origin = \"{path}/origin\", minimum_revision = \"{:040}\" }}\n\
         runtime_identity.trust_anchor_store = \"{path}/anchors/lantern.cc\"\n\
         brakes = {{ deployment_store = \"{path}/brakes/deployment.cc\", lifecycle_store = \"{path}/brakes/life.cc\" }}\n\
         [workload]\ndriver = \"process\"\nstate_root = \"{path}/lantern/state\"\n\
         secret_files = {{ GAMECULT_RUNTIME_PRESENCE_IDENTITY = \"{path}/keys/lantern.cc\" }}\n{extra}",
        0
    );
    Document::read("lantern.toml", text.as_bytes()).unwrap_or_else(|problems| panic!("{problems}"))
}

/// Checks a requirement and returns its error or warning. Panics if there is none.
fn problem(requirement: &Requirement) -> String {
    match requirement.check() {
        RequirementStatus::Invalid(reason) | RequirementStatus::Warning(reason) => reason,
        other => panic!("{requirement}: {other:?}"),
    }
}

/// Returns the `state_group` setting, which is required when the tests run as root.
fn state_group_setting() -> &'static str {
    if rustix::process::geteuid().is_root() { "state_group = \"nogroup\"\n" } else { "" }
}

#[test]
fn creates_missing_resources() {
    let directory = test_support::tempdir();
    let binding = binding(directory.path(), state_group_setting());
    for requirement in requirements(&binding) {
        // Two files may share a directory.
        if requirement.check() == RequirementStatus::Missing {
            requirement.create().unwrap_or_else(|reason| panic!("{requirement}: {reason}"));
        }
        assert_eq!(requirement.check(), RequirementStatus::Present, "{requirement}");
    }
    assert!(crate::store::brakes::deployment(&binding).iter().all(idunn_promotion::Brake::is_clear));
    let mode = |path| fs::metadata(directory.path().join(path)).unwrap().permissions().mode() & 0o7777;
    assert_eq!((mode("keys/lantern.cc"), mode("anchors/lantern.cc"), mode("brakes")), (0o600, 0o644, 0o755));
    assert_eq!(mode("lantern/state"), if state_group_setting().is_empty() { 0o700 } else { 0o2770 });
}

#[test]
fn state_requires_a_group_when_running_as_root() {
    let directory = test_support::tempdir();
    let requirements = requirements(&binding(directory.path(), ""));
    let state = requirements.iter().find(|requirement| requirement.to_string().contains("lantern/state")).unwrap();
    if rustix::process::geteuid().is_root() {
        assert!(problem(state).contains("workload.state_group"));
    } else {
        assert_eq!(state.check(), RequirementStatus::Missing);
    }
}

#[test]
fn reports_but_does_not_change_a_misconfigured_directory() {
    let directory = test_support::tempdir();
    let file: AbsolutePath = directory.path().join("place/file").to_str().unwrap().parse().unwrap();
    let requirement = Requirement::Directory(Directory::parent_of(&file).unwrap());
    let path = directory.path().join("place");
    fs::create_dir(&path).unwrap();
    for (mode, expected) in
        [(0o777, "chmod 0755"), (0o770, "chmod 0750"), (0o1777, "is a shared directory"), (0o500, "too restrictive")]
    {
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        assert!(problem(&requirement).contains(expected), "{mode:o}: {}", problem(&requirement));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, mode);
    }
    fs::remove_dir(&path).unwrap();
    std::os::unix::fs::symlink("/", &path).unwrap();
    assert_eq!(problem(&requirement), "it is not a directory");
}

#[test]
fn key_and_anchor_must_match() {
    let directory = test_support::tempdir();
    let identity = |extra: &str| Requirement::Identity(Identity::of(&binding(directory.path(), extra)));
    let requirement = identity("");
    for name in ["keys", "anchors"] {
        fs::create_dir(directory.path().join(name)).unwrap();
    }
    requirement.create().unwrap();
    let (key, anchor) = (directory.path().join("keys/lantern.cc"), directory.path().join("anchors/lantern.cc"));
    fs::rename(&key, directory.path().join("lost")).unwrap();
    assert!(problem(&requirement).contains("its key is missing"));
    idunn_runtime::SigningKey::create(&key, idunn_runtime::Role::Service).unwrap();
    assert!(problem(&requirement).contains("is for another key"));
    fs::remove_file(&anchor).unwrap();
    assert_eq!(requirement.check(), RequirementStatus::Missing, "a deleted anchor should be recreatable from the key");
    requirement.create().unwrap();
    assert_eq!(requirement.check(), RequirementStatus::Present);
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    assert!(problem(&requirement).contains("others may open it"));
}

#[test]
fn accepts_a_cultlib_anchor_and_reports_a_key_of_another_format() {
    let directory = test_support::tempdir();
    for name in ["keys", "anchors"] {
        fs::create_dir(directory.path().join(name)).unwrap();
    }
    let mut service = Identity::of(&binding(directory.path(), ""));
    service.create().unwrap();
    let key_file = fs::read(service.key.as_path()).unwrap();
    let anchor = idunn_runtime::cultlib::anchor_file(&key_file, idunn_runtime::Role::Service).unwrap();
    fs::write(service.anchor.as_path(), anchor).unwrap();
    assert_eq!(service.check(), RequirementStatus::Present);
    service.key_format = Some(identity::KeyFormat::Cultlib);
    assert!(problem(&Requirement::Identity(service)).contains("has another format"));
}

#[test]
fn removal_deletes_the_lock_file_but_not_similarly_named_files() {
    let directory = test_support::tempdir();
    let leases = directory.path().join("leases");
    let extra = format!("[process_write_lease]\nrecord_path = \"{}/lantern\"\n", leases.display());
    let binding = binding(directory.path(), &extra);
    fs::create_dir(&leases).unwrap();
    // Revoking a lease removes its record but keeps its lock file.
    for name in ["lantern.lock", "lantern.toml", "lanterns"] {
        fs::write(leases.join(name), "").unwrap();
    }
    let resources = removal::resources(&binding, &crate::system::paths::Paths::below(directory.path())).unwrap();
    assert_eq!(resources.len(), 1, "{resources:?}");
    resources[0].remove(&binding).unwrap();
    assert_eq!(
        ["lantern.lock", "lantern.toml", "lanterns"].map(|name| leases.join(name).exists()),
        [false, true, true]
    );
}

#[test]
fn checks_operator_supplied_secrets() {
    let directory = test_support::tempdir();
    let secret = directory.path().join("pager");
    let binding = binding(directory.path(), &format!("[incidents]\nwebhook_file = {secret:?}\n"));
    let requirement = requirements(&binding).pop().unwrap();
    assert!(problem(&requirement).contains("you must supply it"));
    fs::write(&secret, "https://example.org/hook").unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o644)).unwrap();
    assert!(problem(&requirement).contains("other users can read it"));
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    assert_eq!(requirement.check(), RequirementStatus::Present);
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
        let requirement = || {
            requirements(&binding)
                .into_iter()
                .find(|requirement| requirement.to_string().contains(path.to_str().unwrap()))
                .unwrap()
        };
        assert_eq!(requirement().check(), RequirementStatus::Present);
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
        assert!(problem(&requirement()).contains("chmod"), "{}", problem(&requirement()));
    }
}

#[test]
fn cli_provisions_a_target_and_manages_its_brakes() {
    let directory = test_support::tempdir();
    let bindings = directory.path().join("etc/idunn/bindings");
    fs::create_dir_all(&bindings).unwrap();
    fs::write(bindings.join("lantern.toml"), binding(directory.path(), state_group_setting()).text()).unwrap();
    let run = |line: &str| {
        let root = directory.path().to_str().unwrap();
        // `/bin/true` replaces the helper `idunn-keeper`, so that the sandbox self-check passes.
        let line = line.replace("target lantern", "target lantern --keeper /bin/true");
        let arguments = ["idunn-provision", "--root", root].into_iter().chain(line.split(' '));
        command::dispatch(&clap::Parser::parse_from(arguments)).map_err(|error| error.to_string())
    };
    for (line, succeeds) in [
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
        assert_eq!(run(line), Ok(if succeeds { ExitCode::SUCCESS } else { ExitCode::FAILURE }), "{line}");
    }
    assert!(run("target greeter").unwrap_err().contains("known targets: lantern"));
}
