//! Tests of the settings that the daemon derives from a built release, and of storing its record.
//!
//! The releases use the configuration files in `examples/`. `ledger` is a stateful service, so its old process must
//! stop writing before the new one starts to (`Rollout::Fenced`). `greeter` is stateless, so both may overlap.
//! `website` is a static site.

use super::*;
use crate::config::admission::admit;
use crate::config::document::Document;
use crate::release::{Manifest, ManifestArtifact as Artifact, ManifestSchema};
use crate::source::SourceCommit;
use idunn_promotion::TargetState;
use idunn_runtime::{Role, SigningKey};

macro_rules! example {
    ($name:literal) => {
        built_release(
            include_str!(concat!("../../../examples/", $name, "/recipe.toml")),
            include_str!(concat!("../../../examples/", $name, "/binding.toml")),
        )
    };
}

/// Creates a release record from a repository's build instructions (recipe) and the operator's settings (binding).
fn built_release(recipe: &str, binding: &str) -> BuiltRelease {
    let (recipe, binding) = (Document::read("r", recipe.as_bytes()), Document::read("b", binding.as_bytes()));
    let plan = admit(&recipe.unwrap(), &binding.unwrap()).unwrap();
    let revision: crate::config::document::text::Revision = "1".repeat(40).parse().unwrap();
    let commit = SourceCommit {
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
        // The ID of the deployment that built the release.
        transaction: "ledger-0".parse().unwrap(),
        target: plan.target().clone(),
        plan: plan.id(),
        revision,
        inputs: Vec::new(),
        artifacts: artifacts.collect(),
    };
    BuiltRelease { plan, commit, release: Digest::of("release"), manifest }
}

#[test]
fn derives_the_rollout_policy_from_recipe_and_binding() {
    let ledger = release_spec(&example!("ledger")).unwrap().policy;
    assert!(ledger.needs_lease && ledger.has_route && ledger.port_count >= 2 && ledger.strategy == Rollout::Fenced);
    assert_eq!(release_spec(&example!("greeter")).unwrap().policy.strategy, Rollout::Overlap);
    assert_eq!(release_spec(&example!("website")).unwrap().policy.target_type, TargetType::Site);
}

#[test]
fn maps_between_port_indexes_and_addresses() {
    let ledger = example!("ledger");
    let binding = ledger.plan.binding();
    let second_address = address(binding, 1).unwrap();
    assert_eq!(port_index(binding, second_address), Some(1));
    let signer = SigningKey::from_seed(Role::Service, &[1; 32]).id();
    let identity = process_spec(&ledger, 1, signer);
    assert_eq!(identity.route.as_ref().unwrap().candidate_endpoint, format!("http://{second_address}"));
    assert_eq!(identity, process_spec(&ledger, 1, signer));
    assert_ne!(identity.digest(), process_spec(&ledger, 0, signer).digest());
}

#[test]
fn launch_has_paths_and_credentials_but_prints_no_secrets() {
    let ledger = example!("ledger");
    let secret = b"never printed".to_vec();
    let config = InstanceConfig {
        // The process's ID and port index.
        member: Backend { instance: Digest::of("instance"), port_index: 0 },
        bundle: Path::new("/bundle"),
        release: "/release".into(),
        // The seed of the process's signing key, which must not be printed either.
        activation_key: [7; 32],
        secrets: [("A_KEY".parse().unwrap(), secret)].into(),
    };
    let launch = launch(&ledger, config).unwrap();
    assert_eq!(launch.executable, Path::new("/release/ledger"));
    assert_eq!(launch.environment[IDENTITY_BUNDLE_ENV], "/bundle");
    assert_eq!(launch.environment[WRITE_LEASE_ENV], ledger.plan.binding().write_lease_record().to_string());
    assert!(launch.read_write.contains(&ledger.plan.binding().state_root().as_path().to_owned()));
    assert!(launch.credentials.contains_key("A_KEY") && launch.credentials.contains_key(INSTANCE_KEY_ENV));
    let printed = format!("{launch:?}{}", serde_json::to_string(&launch).unwrap());
    assert!(!printed.contains("never printed") && !printed.contains("7, 7, 7"), "{printed}");
}

#[test]
fn request_ids_contain_the_target() {
    for (request_id, target) in [("ledger-12", Some("ledger")), ("a-b-12", Some("a-b")), ("ledger", None)] {
        assert_eq!(target_of(&request_id.parse().unwrap()).as_ref().map(Name::as_str), target);
    }
}

#[test]
fn release_and_state_records_round_trip() {
    let directory = test_support::tempdir();
    let releases = crate::store::ReleaseStore::new(directory.path());
    let ledger = example!("ledger");
    let name = ledger.plan.target().clone();
    releases.put(&ledger).unwrap();
    releases.put(&ledger).unwrap();
    assert_eq!(*crate::store::ReleaseStore::new(directory.path()).get(&name, &ledger.release).unwrap(), ledger);
    assert_eq!(releases.summary(&name, &ledger.release).unwrap().revision, ledger.commit.revision);
    releases.retain(&name, &[]).unwrap();
    let removed = crate::store::ReleaseStore::new(directory.path()).get(&name, &ledger.release);
    assert!(matches!(removed, Err(crate::store::StoreError::NoRelease(_))), "{removed:?}");

    let state_store = crate::store::StateStore::new(directory.path());
    let time = crate::daemon::now().unwrap();
    let first = TargetState::new(name.clone(), time);
    assert!(state_store.replace(None, &first).unwrap());
    assert!(!state_store.replace(None, &first).unwrap(), "a stale update must fail");
    let mut second = first.clone();
    second.revision += 1;
    assert!(state_store.replace(Some(&first), &second).unwrap());
    assert_eq!(crate::store::StateStore::new(directory.path()).target(&name).unwrap(), Some(second));
    assert!(!state_store.has_daemon());
    let _daemon_lock = state_store.lock_for_daemon().unwrap();
    assert!(state_store.has_daemon());
}

#[test]
fn built_releases_match_the_golden_file() {
    let static_site = built_release(
        "schema = \"gamecult.idunn.target_declaration.v1\"\ntarget = \"pages\"\nstatic_release.artifact = \"www\"\n\
         [[artifacts]]\nid = \"www\"\nsource_kind = \"worktree-tree\"\nsource = \"www\"\ndestination = \"www\"\n",
        "schema = \"gamecult.idunn.operator_binding.v2\"\ntarget = \"pages\"\nworkload.driver = \"static-release\"\n\
         [repository]\norigin = \"/srv/pages.git\"\nminimum_revision = \"1111111111111111111111111111111111111111\"\n",
    );
    crate::store::golden::check(&[static_site]);
}

#[test]
fn cultlib_spec_sorts_dependencies_by_interface() {
    let mut recipe = include_str!("../../../examples/ledger/recipe.toml").to_owned();
    for (kind, capability) in [("required", "zebra"), ("optional", "aardvark")] {
        recipe += &format!(
            "\n[[dependencies]]\nkind = '{kind}'\ncapability = '{capability}'\nschema = 's'\ncompatibility = '1'\n"
        );
    }
    let ledger = built_release(&recipe, include_str!("../../../examples/ledger/binding.toml"));
    let signer = SigningKey::from_seed(Role::Service, &[1; 32]).id();
    let native = process_spec(&ledger, 0, signer);
    let adapted = cultlib::adapt_spec(native.clone(), &ledger.plan).unwrap();
    let position = |spec: &ProcessSpec, word: &str| String::from_utf8_lossy(&spec.bytes()).find(word).unwrap();
    assert!(position(&native, "zebra") < position(&native, "aardvark"));
    assert!(position(&adapted, "aardvark") < position(&adapted, "zebra"));
    assert_eq!(cultcache::decode::<ProcessSpec>(&adapted.bytes()).unwrap(), adapted);
}

#[test]
fn cultlib_repository_name_has_a_host_and_an_owner() {
    for origin in ["https://example.org/team/app.git", "git@example.org:team/app.git"] {
        assert_eq!(cultlib::repository_name(origin), "example.org/team/app");
    }
    for origin in ["/srv/git/app.git", "https://example.org/app.git", "https://example.org/~team/app"] {
        assert!(cultlib::repository_name(origin).starts_with("local.invalid/origin/"), "{origin}");
    }
}

#[test]
fn cultlib_state_contract_is_the_digest_of_a_positional_array() {
    let recipe = "[state]\nschema_generation = 'v'\n[[state.slots]]\nstartup = 't'\nid = 'i'\nrelative_path = 'p'\n\
                  kind = 'k'\nschema = 's'\nwriter = 'w'\nrecovery = 'r'\n";
    let encoded = b"\x93\xa1v\x91\x97\xa1i\xa1p\xa1k\xa1s\xa1w\xa1r\xa1t\xc0";
    assert_eq!(cultlib::state_contract(recipe).unwrap(), Some(Digest::of(encoded)));
}

#[test]
fn only_an_adapted_spec_is_for_cultlib() {
    let ledger = built_release(
        include_str!("../../../examples/ledger/recipe.toml"),
        include_str!("../../../examples/ledger/binding.toml"),
    );
    let mut spec = process_spec(&ledger, 0, SigningKey::from_seed(Role::Service, &[1; 32]).id());
    for origin in ["https://a.test/b/c", "ssh://git@a.test/b/c", "first.last@a.test:b/c", "/a.test/b/c"] {
        origin.clone_into(&mut spec.source_repository);
        assert!(!spec.is_for_cultlib(), "{origin}");
        assert!(cultlib::adapt_spec(spec.clone(), &ledger.plan).unwrap().is_for_cultlib(), "{origin}");
    }
    for origin in ["a.test/b/c", "./b/c", "git@a.test/b:c"] {
        assert!(origin.parse::<crate::config::document::text::Origin>().is_err(), "{origin}");
    }
}
