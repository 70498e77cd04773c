//! What follows from a release: the terms of decisions, who it is, and how it is started.

use super::*;
use crate::admission::admit;
use crate::document::Document;
use crate::release::{Manifest, ManifestSchema, Sealed as Artifact};
use crate::source::Facts;
use idunn_promotion::State;
use idunn_runtime::{Role, SigningKey};

macro_rules! example {
    ($name:literal) => {
        built(
            include_str!(concat!("../../examples/", $name, "/recipe.toml")),
            include_str!(concat!("../../examples/", $name, "/binding.toml")),
        )
    };
}

fn built(recipe: &str, binding: &str) -> Built {
    let (recipe, binding) = (Document::read("r", recipe.as_bytes()), Document::read("b", binding.as_bytes()));
    let plan = admit(&recipe.unwrap(), &binding.unwrap()).unwrap();
    let revision: crate::document::text::Revision = "1".repeat(40).parse().unwrap();
    let facts = Facts {
        revision: revision.clone(),
        tree: revision.clone(),
        recipe: revision.clone(),
        head: revision.clone(),
        release: None,
        gitlinks: Vec::new(),
    };
    let artifacts = plan.recipe().artifacts.iter().map(|artifact| Artifact {
        id: artifact.id.clone(),
        destination: artifact.destination.clone(),
        digest: Digest::of(artifact.id.as_str()),
    });
    let manifest = Manifest {
        schema: ManifestSchema::V1,
        transaction: "ledger-0".parse().unwrap(),
        target: plan.target().clone(),
        plan: plan.id(),
        revision,
        inputs: Vec::new(),
        artifacts: artifacts.collect(),
    };
    Built { plan, facts, release: Digest::of("release"), manifest }
}

#[test]
fn terms_follow_from_both_files() {
    let ledger = sealed(&example!("ledger")).unwrap().terms;
    assert!(ledger.leased && ledger.routed && ledger.slots >= 2 && ledger.rollout == Rollout::Fenced);
    assert_eq!(sealed(&example!("greeter")).unwrap().terms.rollout, Rollout::Overlap);
    assert_eq!(sealed(&example!("website")).unwrap().terms.product, Product::Site);
}

#[test]
fn a_place_is_an_address_and_back() {
    let ledger = example!("ledger");
    let binding = ledger.plan.binding();
    let second = address(binding, 1).unwrap();
    assert_eq!(slot(binding, second), Some(1));
    let signer = SigningKey::from_seed(Role::Service, &[1; 32]).id();
    let one = expected(&ledger, 1, signer);
    assert_eq!(one.route.as_ref().unwrap().candidate_endpoint, format!("http://{second}"));
    assert_eq!(one, expected(&ledger, 1, signer));
    assert_ne!(one.digest(), expected(&ledger, 0, signer).digest());
}

#[test]
fn a_process_gets_what_both_files_say_and_sees_no_more() {
    let ledger = example!("ledger");
    let secret = b"never printed".to_vec();
    let own = Own {
        member: Membership { instance: Digest::of("instance"), slot: 0 },
        bundle: Path::new("/bundle"),
        release: "/release".into(),
        activation_key: [7; 32],
        secrets: [("A_KEY".parse().unwrap(), secret)].into(),
    };
    let launch = launch(&ledger, own).unwrap();
    assert_eq!(launch.executable, Path::new("/release/ledger"));
    assert_eq!(launch.environment[BUNDLE], "/bundle");
    assert_eq!(launch.environment[WRITE_LEASE], ledger.plan.binding().write_lease_record().to_string());
    assert!(launch.read_write.contains(&ledger.plan.binding().state_root().as_path().to_owned()));
    assert!(launch.credentials.contains_key("A_KEY") && launch.credentials.contains_key(ACTIVATION_KEY));
    let printed = format!("{launch:?}{}", serde_json::to_string(&launch).unwrap());
    assert!(!printed.contains("never printed") && !printed.contains("7, 7, 7"), "{printed}");
}

#[test]
fn commands_name_their_target() {
    for (command, target) in [("ledger-12", Some("ledger")), ("a-b-12", Some("a-b")), ("ledger", None)] {
        assert_eq!(target_of(&command.parse().unwrap()).as_ref().map(Name::as_str), target);
    }
}

#[test]
fn records_of_releases_and_states_read_as_they_were_written() {
    let directory = test_support::tempdir();
    let releases = crate::store::Releases::new(directory.path());
    let ledger = example!("ledger");
    let name = ledger.plan.target().clone();
    releases.put(&ledger).unwrap();
    releases.put(&ledger).unwrap();
    assert_eq!(*crate::store::Releases::new(directory.path()).get(&name, &ledger.release).unwrap(), ledger);
    assert_eq!(releases.summary(&name, &ledger.release).unwrap().revision, ledger.facts.revision);
    releases.keep(&name, &[]).unwrap();
    assert!(crate::store::Releases::new(directory.path()).get(&name, &ledger.release).is_err());

    let control = crate::store::Control::new(directory.path());
    let moment = crate::service::now().unwrap();
    let first = State::new(name.clone(), moment);
    assert!(control.replace(None, &first).unwrap());
    assert!(!control.replace(None, &first).unwrap(), "somebody was quicker");
    let mut second = first.clone();
    second.revision += 1;
    assert!(control.replace(Some(&first), &second).unwrap());
    assert_eq!(crate::store::Control::new(directory.path()).target(&name).unwrap(), Some(second));
    assert!(!control.is_claimed());
    let _claim = control.claim().unwrap();
    assert!(control.is_claimed());
}

#[test]
fn built_releases_have_the_committed_form() {
    let small = built(
        "schema = \"gamecult.idunn.target_declaration.v1\"\ntarget = \"pages\"\nstatic_release.artifact = \"www\"\n\
         [[artifacts]]\nid = \"www\"\nsource_kind = \"worktree-tree\"\nsource = \"www\"\ndestination = \"www\"\n",
        "schema = \"gamecult.idunn.operator_binding.v2\"\ntarget = \"pages\"\nworkload.driver = \"static-release\"\n\
         [repository]\norigin = \"/srv/pages.git\"\nminimum_revision = \"1111111111111111111111111111111111111111\"\n",
    );
    crate::golden::check(&[small]);
}
