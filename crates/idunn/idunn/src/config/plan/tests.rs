//! Tests of plan serialization and derived values.
//!
//! A plan pairs a recipe (the repository's build instructions) with a binding (the operator's configuration). Its ID is
//! a digest of both files. Its state contract is a digest of only the recipe's declaration of data files (slots).

use super::Plan;
use crate::config::admission::admit;
use crate::config::document::Document;

const RECIPE: &str = include_str!("../../../examples/ledger/recipe.toml");

fn plan(recipe: &str) -> Plan {
    let recipe = Document::read("recipe.toml", recipe.as_bytes()).unwrap();
    let binding = include_bytes!("../../../examples/ledger/binding.toml");
    admit(&recipe, &Document::read("binding.toml", binding).unwrap()).unwrap()
}

#[test]
fn round_trips_through_json() {
    let plan = plan(RECIPE);
    let stored = serde_json::to_string(&plan).unwrap();
    assert_eq!(serde_json::from_str::<Plan>(&stored).unwrap(), plan);
    let error = serde_json::from_str::<Plan>(&stored.replace("target = ", "tarted = ")).unwrap_err();
    assert!(error.to_string().contains("tarted: unknown field"), "{error}");
}

#[test]
fn id_covers_every_byte_but_state_contract_does_not() {
    assert_ne!(plan(RECIPE).id(), plan(&format!("{RECIPE}\n")).id());
    let with_moved_slot = RECIPE.replace("relative_path = \"journal\"", "relative_path = \"book\"");
    assert_ne!(plan(RECIPE).state_contract(), plan(&with_moved_slot).state_contract());
    assert_eq!(plan(RECIPE).state_contract(), plan(&format!("{RECIPE}\n")).state_contract());
}

#[test]
fn resolves_executable_arguments_and_secrets() {
    let plan = plan(RECIPE);
    assert_eq!(plan.executable(), Some("ledger"));
    assert_eq!(plan.arguments(), ["/srv/ledger/state"]);
    let secrets: Vec<String> = plan.secret_files().iter().map(|(name, path)| format!("{name}={path}")).collect();
    assert_eq!(secrets, ["GAMECULT_RUNTIME_PRESENCE_IDENTITY=/etc/gamecult/ledger/presence.cc"]);
}
