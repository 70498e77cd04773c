//! What the next release finds of the state before it.

use super::{Mark, Place, Succession, succession};
use crate::admission::admit;
use crate::document::Document;
use crate::plan::Plan;
use idunn_runtime::{Digest, Name};
use std::fs;

const RECIPE: &str = include_str!("../../examples/ledger/recipe.toml");
const BINDING: &str = include_str!("../../examples/ledger/binding.toml");

const MIGRATION: &str = r#"
[state.migration]
executable_artifact = "ledger"
from_generations = ["ledger-v1"]
to_generation = "ledger-v2"
arguments = [{ kind = "binding", name = "previous_state_root" }, { kind = "binding", name = "state_root" }]
"#;

/// A plan whose state is of a generation and in a place, and that may bring it there from others.
fn plan(generation: &str, place: &str, source: Option<&str>) -> Plan {
    let migration = source.map_or("", |_| MIGRATION).replace("ledger-v2", generation);
    let recipe = RECIPE.replace("ledger-v1", generation) + &migration;
    let previous = source.map(|source| format!("previous_state_root = \"{source}\"\n")).unwrap_or_default();
    let binding = BINDING.replace("[workload]\n", &format!("[workload]\nstate_root = \"{place}\"\n{previous}"));
    let recipe = Document::read("recipe.toml", recipe.as_bytes()).unwrap();
    admit(&recipe, &Document::read("binding.toml", binding.as_bytes()).unwrap()).unwrap()
}

/// Writes of which generation the state in a place is.
fn mark(place: &str, generation: &str, untouched: bool) {
    fs::create_dir_all(place).unwrap();
    Mark { generation: generation.parse().unwrap(), untouched }.write(place.as_ref()).unwrap();
}

#[test]
fn no_release_takes_state_for_another() {
    let root = test_support::tempdir();
    let path = |name: &str| root.path().join(name).display().to_string();
    let [one, two, three, four] = ["one", "two", "three", "four"].map(path);
    let before = plan("ledger-v1", &one, None);
    mark(&three, "ledger-v3", false);
    mark(&four, "ledger-v2", true);
    for (before, generation, place, source, expected) in [
        (Some(&before), "ledger-v1", &one, None, Ok(Succession::Keeps)),
        (Some(&before), "ledger-v2", &two, Some(&one), Ok(Succession::Migrates)),
        (Some(&before), "ledger-v2", &two, None, Ok(Succession::Keeps)),
        (Some(&before), "ledger-v2", &one, None, Err("one has ledger-v1: deploy a release that expects that, or")),
        (Some(&before), "ledger-v2", &two, Some(&three), Err("one, and not in `workload.previous_state_root`")),
        // Back to what was there before, and not to anything else.
        (Some(&before), "ledger-v3", &three, None, Ok(Succession::Keeps)),
        (Some(&before), "ledger-v2", &three, None, Err("three has ledger-v3")),
        // What nobody has written to since its migration is made anew.
        (Some(&before), "ledger-v2", &four, Some(&one), Ok(Succession::Migrates)),
        (
            Some(&before),
            "ledger-v2",
            &four,
            None,
            Err("four has what a migration made for a release that was given up"),
        ),
        // Of a target that was removed, the state may be left.
        (None, "ledger-v3", &three, Some(&one), Ok(Succession::Keeps)),
        (None, "ledger-v2", &three, None, Err("three has ledger-v3")),
        (None, "ledger-v1", &one, None, Ok(Succession::Keeps)),
        (None, "ledger-v2", &two, Some(&one), Err("nobody knows of which generation the state in")),
        (
            None,
            "ledger-v2",
            &two,
            Some(&three),
            Err("is of the generation ledger-v3, and its migration takes only ledger-v1"),
        ),
    ] {
        let found = succession(before, &plan(generation, place, source.map(String::as_str)));
        match (found, expected) {
            (Err(error), Err(expected)) => assert!(error.contains(expected), "{error}"),
            (found, expected) => assert_eq!(found, expected.map_err(str::to_owned), "{generation} in {place}"),
        }
    }
}

#[test]
fn what_is_no_mark_is_not_taken_for_one() {
    let root = test_support::tempdir();
    let file = root.path().join(".idunn-generation");
    assert_eq!(Mark::read(root.path()).unwrap(), None);
    fs::write(&file, "../../x\n").unwrap();
    assert!(Mark::read(root.path()).unwrap_err().to_string().ends_with("is no mark"));
    fs::remove_file(&file).unwrap();
    std::os::unix::fs::symlink("/etc/hostname", &file).unwrap();
    assert!(Mark::read(root.path()).is_err());
    let place = root.path().display().to_string();
    let error = succession(None, &plan("ledger-v1", &place, None)).unwrap_err();
    assert!(error.contains("cannot be judged"), "{error}");
}

#[test]
fn what_a_migration_made_moves_when_it_is_whole() {
    let root = test_support::tempdir();
    let file = |name: &str| root.path().join(name);
    let generation: Name = "ledger-v2".parse().unwrap();
    let (first, second) = (Place::of(root.path(), &Digest::of("1")), Place::of(root.path(), &Digest::of("2")));
    fs::create_dir(file("lost+found")).unwrap();
    Place::check(root.path()).unwrap();
    assert!(first.make().unwrap());
    fs::write(first.path().join("journal"), "half").unwrap();

    // The next one begins anew, and ends as often as it is told to.
    Place::clear(root.path()).unwrap();
    assert!(second.make().unwrap());
    assert!(!first.path().exists());
    fs::create_dir(second.path().join("more")).unwrap();
    // As a program leaves it that copies all there was.
    mark(&second.path().display().to_string(), "ledger-v1", false);
    fs::write(second.path().join("journal"), "whole").unwrap();
    assert!(!second.is_whole().unwrap());
    fs::rename(second.path(), second.path().with_added_extension("x")).unwrap();
    let interrupted = format!("{}-whole", second.path().display());
    fs::rename(second.path().with_added_extension("x"), interrupted).unwrap();
    assert!(second.is_whole().unwrap());
    assert!(second.settle(&generation).unwrap());
    assert!(second.settle(&generation).unwrap(), "who was not told asks again");
    assert_eq!(fs::read_to_string(file("journal")).unwrap(), "whole");
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 4);
    let made = Mark { generation, untouched: true };
    assert_eq!(Mark::read(root.path()).unwrap(), Some(made.clone()));

    // It can be made anew until a service has written there. State is never mixed.
    assert!(!first.make().unwrap(), "somebody may have opened it");
    Place::clear(root.path()).unwrap();
    assert!(first.make().unwrap());
    assert!(!file("journal").exists());
    Mark { untouched: false, ..made }.write(root.path()).unwrap();
    Place::clear(root.path()).unwrap();
    assert!(!first.make().unwrap());
    assert!(Place::check(root.path()).unwrap_err().to_string().contains("there is state already"));
}

#[test]
fn what_a_candidate_wrote_too_early_is_not_replaced() {
    let root = test_support::tempdir();
    let place = Place::of(root.path(), &Digest::of("1"));
    assert!(place.make().unwrap());
    fs::write(place.path().join("journal"), "whole").unwrap();
    fs::write(root.path().join("journal"), "early").unwrap();
    assert!(!place.settle(&"ledger-v2".parse().unwrap()).unwrap());
    assert_eq!(fs::read_to_string(root.path().join("journal")).unwrap(), "early");
    place.remove().unwrap();
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2, "its mark is there, too");
}
