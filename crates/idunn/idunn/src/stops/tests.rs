//! Real files, of several owners.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::document::Document;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use tempfile::TempDir;

struct Place {
    directory: TempDir,
    stop: StopFile,
}

impl Place {
    fn new() -> Self {
        let directory = test_support::tempdir();
        let stop = StopFile::new(directory.path().join("stop.cc"), Scope::Deployment, "lantern".parse().unwrap());
        Self { directory, stop }
    }

    fn read(&self) -> Reading {
        self.stop.read(&[me()])
    }

    fn unreadable(&self) -> String {
        match self.read() {
            Reading::Unreadable(why) => why,
            other => panic!("it was judged: {other:?}"),
        }
    }
}

fn me() -> u32 {
    rustix::process::geteuid().as_raw()
}

#[test]
fn a_stop_is_engaged_and_cleared_and_says_who_and_why() {
    let place = Place::new();
    assert_eq!(place.read(), Reading::Absent);
    place.stop.engage("ada", "the disk is being\x1b[2J moved").unwrap();
    let reading = Reading::Engaged { by: "ada".to_owned(), reason: "the disk is being [2J moved".to_owned() };
    assert_eq!(place.read(), reading);
    place.stop.engage("bob", "still").unwrap();
    assert_eq!(place.stop.judge(&[me()]).unwrap().unwrap().sequence, 2);
    assert_eq!(place.stop.clear("ada", "").unwrap(), None);
    assert_eq!(place.read(), Reading::Clear);
}

/// A way to spoil a stop, and what is said of it then.
type Damage = (&'static str, fn(&Path));

#[test]
fn what_cannot_be_judged_holds_until_it_is_cleared() {
    let damages: [Damage; 7] = [
        ("cannot be understood", |path| fs::write(path, "").unwrap()),
        ("cannot be understood", |path| fs::write(path, "stop!").unwrap()),
        ("is no file", |path| {
            fs::rename(path, path.with_extension("elsewhere")).unwrap();
            symlink(path.with_extension("elsewhere"), path).unwrap();
        }),
        ("is no file", |path| {
            fs::remove_file(path).unwrap();
            symlink("/nowhere", path).unwrap();
        }),
        ("is no file", |path| {
            fs::remove_file(path).unwrap();
            fs::create_dir(path).unwrap();
        }),
        ("others may write", |path| fs::set_permissions(path, PermissionsExt::from_mode(0o666)).unwrap()),
        ("for the runtime greeter", |path| {
            fs::remove_file(path).unwrap();
            StopFile::new(path, Scope::Deployment, "greeter".parse().unwrap()).clear("ada", "").unwrap();
        }),
    ];
    for (expected, damage) in damages {
        let place = Place::new();
        place.stop.clear("ada", "").unwrap();
        damage(&place.stop.path);
        assert!(place.unreadable().contains(expected), "{expected}: {}", place.unreadable());
        let refused = place.stop.engage("ada", "").unwrap_err().to_string();
        assert!(refused.contains("clear it first"), "{refused}");
        let aside = place.stop.clear("ada", "").unwrap().unwrap();
        assert!(fs::symlink_metadata(aside).is_ok(), "what was there is kept");
        assert_eq!(place.read(), Reading::Clear);
    }
}

#[test]
fn a_lifecycle_brake_is_no_deployment_stop() {
    let place = Place::new();
    StopFile { scope: Scope::Restart, ..place.stop.clone() }.clear("ada", "").unwrap();
    assert_eq!(place.unreadable(), "it holds another kind of stop");
}

#[test]
fn a_directory_that_others_can_write_or_that_is_missing_admits_nothing() {
    let place = Place::new();
    fs::set_permissions(place.directory.path(), PermissionsExt::from_mode(0o777)).unwrap();
    assert!(place.unreadable().contains("others may write"));
    assert!(place.stop.clear("ada", "").is_err());
    fs::remove_dir(place.directory.path()).unwrap();
    assert!(place.unreadable().contains("is missing: `idunn-provision target` makes it"));
    fs::write(place.directory.path(), "").unwrap();
    assert!(place.unreadable().contains("is no directory"));
    fs::remove_file(place.directory.path()).unwrap();
    fs::create_dir(place.directory.path()).unwrap();
}

#[test]
fn a_stop_counts_only_by_the_owner_of_its_file() {
    if me() != 0 {
        return; // Only root can give files away.
    }
    let place = Place::new();
    place.stop.clear("ada", "").unwrap();
    chown(&place.stop.path, Some(65_000), None).unwrap();
    assert!(place.unreadable().contains("belongs to 65000"));
    // A steward's own directory: its owner is believed, and root does not meddle.
    chown(place.directory.path(), Some(65_000), None).unwrap();
    assert_eq!(place.stop.read(&[65_000]), Reading::Clear);
    let refused = place.stop.clear("root", "").unwrap_err().to_string();
    assert!(refused.contains("belongs to 65000; whoever owns a stop"), "{refused}");
}

#[test]
fn a_binding_names_its_stops_with_the_commands_that_clear_them() {
    let place = Place::new();
    let path = place.directory.path().display();
    let text = include_str!("../../examples/greeter/binding.toml");
    let text = format!(
        "{text}\n[brakes]\ndeployment_store = \"{path}/stop.cc\"\nlifecycle_store = \"{path}/life.cc\"\n\
         steward = {{ user = \"no-such-user\", store = \"{path}/steward/stop.cc\" }}\n"
    );
    // The steward's directory must be apart from the others.
    let text = text.replace(&format!("{path}/steward"), "/var/lib/steward-of-greeter");
    let binding = Document::<Binding>::read("greeter.toml", text.as_bytes()).unwrap();
    let file = StopFile { runtime: "greeter".parse().unwrap(), ..place.stop.clone() };
    file.engage("ada", "a reason").unwrap();
    let [operator, steward] = &deployment(&binding)[..] else { panic!("two stops") };
    assert_eq!(operator.to_string(), "the operator's stop was engaged by \"ada\": a reason");
    assert_eq!(operator.clear, "idunn-provision deployment-brake-clear greeter");
    assert!(!steward.admits() && steward.to_string().contains("this host has no user no-such-user"), "{steward}");
    assert!(lifecycle(&binding).admits());
    assert!(lifecycle(&binding).clear.starts_with("idunn-provision lifecycle-brake-release"));
}

#[test]
fn stops_have_the_committed_form() {
    let stop = |scope, engaged| super::Record {
        scope,
        runtime: "ledger".parse().unwrap(),
        sequence: 2,
        engaged,
        by: "operator".to_owned(),
        reason: "an audit".to_owned(),
        at: 3,
    };
    crate::golden::check(&[stop(super::Scope::Deployment, true), stop(super::Scope::Restart, false)]);
}
