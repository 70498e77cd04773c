//! Tests of brake files, which pause deployments and restarts, and of their ownership checks.
//!
//! The operator's configuration (binding) names a deployment brake, a lifecycle brake for restarts, and optionally the
//! brake of a steward, a non-root user. In messages, a brake is a "stop" and a service is a "runtime".
#![allow(clippy::unwrap_used)]

use super::*;
use crate::config::document::Document;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use tempfile::TempDir;

struct Fixture {
    directory: TempDir,
    brake: BrakeFile,
}

impl Fixture {
    fn new() -> Self {
        let directory = test_support::tempdir();
        let brake = BrakeFile::new(directory.path().join("brake.cc"), Scope::Deployment, "lantern".parse().unwrap());
        Self { directory, brake }
    }

    fn read(&self) -> BrakeState {
        self.brake.read(&[current_uid()])
    }

    fn unreadable_reason(&self) -> String {
        match self.read() {
            BrakeState::Unreadable(reason) => reason,
            other => panic!("expected an unreadable brake: {other:?}"),
        }
    }
}

fn current_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

#[test]
fn engage_records_the_user_and_reason() {
    let fixture = Fixture::new();
    assert_eq!(fixture.read(), BrakeState::Absent);
    fixture.brake.engage("ada", "the disk is being\x1b[2J moved").unwrap();
    let brake_state = BrakeState::Engaged { by: "ada".to_owned(), reason: "the disk is being [2J moved".to_owned() };
    assert_eq!(fixture.read(), brake_state);
    fixture.brake.engage("bob", "still").unwrap();
    assert_eq!(fixture.brake.load(&[current_uid()]).unwrap().unwrap().sequence, 2);
    assert_eq!(fixture.brake.clear("ada", "").unwrap(), None);
    assert_eq!(fixture.read(), BrakeState::Clear);
}

/// The expected message, and a function that damages a brake file.
type Damage = (&'static str, fn(&Path));

#[test]
fn an_invalid_file_counts_as_engaged_until_cleared() {
    let cases: [Damage; 7] = [
        ("cannot be parsed", |path| fs::write(path, "").unwrap()),
        ("cannot be parsed", |path| fs::write(path, "stop!").unwrap()),
        ("is not a file", |path| {
            fs::rename(path, path.with_extension("elsewhere")).unwrap();
            symlink(path.with_extension("elsewhere"), path).unwrap();
        }),
        ("is not a file", |path| {
            fs::remove_file(path).unwrap();
            symlink("/nowhere", path).unwrap();
        }),
        ("is not a file", |path| {
            fs::remove_file(path).unwrap();
            fs::create_dir(path).unwrap();
        }),
        ("others may write", |path| fs::set_permissions(path, PermissionsExt::from_mode(0o666)).unwrap()),
        ("for the runtime greeter", |path| {
            fs::remove_file(path).unwrap();
            BrakeFile::new(path, Scope::Deployment, "greeter".parse().unwrap()).clear("ada", "").unwrap();
        }),
    ];
    for (expected, damage) in cases {
        let fixture = Fixture::new();
        fixture.brake.clear("ada", "").unwrap();
        damage(&fixture.brake.path);
        assert!(fixture.unreadable_reason().contains(expected), "{expected}: {}", fixture.unreadable_reason());
        let error = fixture.brake.engage("ada", "").unwrap_err().to_string();
        assert!(error.contains("clear it first"), "{error}");
        let backup = fixture.brake.clear("ada", "").unwrap().unwrap();
        assert!(fs::symlink_metadata(backup).is_ok(), "the invalid file should be kept");
        assert_eq!(fixture.read(), BrakeState::Clear);
    }
}

#[test]
fn rejects_a_brake_of_another_scope() {
    let fixture = Fixture::new();
    BrakeFile { scope: Scope::Restart, ..fixture.brake.clone() }.clear("ada", "").unwrap();
    assert_eq!(fixture.unreadable_reason(), "it contains another kind of brake");
}

#[test]
fn rejects_a_missing_or_world_writable_directory() {
    let fixture = Fixture::new();
    fs::set_permissions(fixture.directory.path(), PermissionsExt::from_mode(0o777)).unwrap();
    assert!(fixture.unreadable_reason().contains("others may write"));
    assert!(matches!(fixture.brake.clear("ada", ""), Err(BrakeError::Directory(_))));
    fs::remove_dir(fixture.directory.path()).unwrap();
    assert!(fixture.unreadable_reason().contains("is missing: `idunn-provision target` creates it"));
    fs::write(fixture.directory.path(), "").unwrap();
    assert!(fixture.unreadable_reason().contains("is not a directory"));
    fs::remove_file(fixture.directory.path()).unwrap();
    fs::create_dir(fixture.directory.path()).unwrap();
}

#[test]
fn trusts_only_the_expected_owner() {
    if current_uid() != 0 {
        test_support::skip!("changing a file's owner needs root");
    }
    let fixture = Fixture::new();
    fixture.brake.clear("ada", "").unwrap();
    chown(&fixture.brake.path, Some(65_000), None).unwrap();
    assert!(fixture.unreadable_reason().contains("belongs to 65000"));
    // In a steward's directory, the steward's file is trusted and root cannot change it.
    chown(fixture.directory.path(), Some(65_000), None).unwrap();
    assert_eq!(fixture.brake.read(&[65_000]), BrakeState::Clear);
    let error = fixture.brake.clear("root", "").unwrap_err().to_string();
    assert!(error.contains("belongs to 65000; only the owner of a brake"), "{error}");
}

#[test]
fn reads_a_bindings_brakes_with_their_clear_commands() {
    let fixture = Fixture::new();
    let path = fixture.directory.path().display();
    let text = include_str!("../../../examples/greeter/binding.toml");
    let text = format!(
        "{text}\n[brakes]\ndeployment_store = \"{path}/brake.cc\"\nlifecycle_store = \"{path}/life.cc\"\n\
         steward = {{ user = \"no-such-user\", store = \"/var/lib/steward-of-greeter/brake.cc\" }}\n"
    );

    let binding = Document::<Binding>::read("greeter.toml", text.as_bytes()).unwrap();
    let file = BrakeFile { service_id: "greeter".parse().unwrap(), ..fixture.brake.clone() };
    file.engage("ada", "a reason").unwrap();
    let [operator, steward] = &deployment(&binding)[..] else { panic!("there should be two brakes") };
    assert_eq!(operator.to_string(), "the operator's stop was engaged by \"ada\": a reason");
    assert_eq!(operator.clear_command, "idunn-provision deployment-brake-clear greeter");
    assert!(!steward.is_clear() && steward.to_string().contains("this host has no user no-such-user"), "{steward}");
    assert!(lifecycle(&binding).is_clear());
    assert!(lifecycle(&binding).clear_command.starts_with("idunn-provision lifecycle-brake-release"));
}

#[test]
fn brakes_match_the_golden_file() {
    let brake = |scope, engaged| super::BrakeRecord {
        scope,
        service_id: "ledger".parse().unwrap(),
        sequence: 2,
        engaged,
        by: "operator".to_owned(),
        reason: "an audit".to_owned(),
        at: 3,
    };
    crate::store::golden::check(&[brake(super::Scope::Deployment, true), brake(super::Scope::Restart, false)]);
}
