//! Tests of recipe validation.
//!
//! A recipe is the TOML file in which a repository says how it is built and run. Each table row replaces `from` with
//! `to` in a valid example (the service `ledger` or a static website) and names the expected error.
//!
//! A slot is one file or directory of the service's data, and a generation is a version of that data's format. A
//! writable slot may be opened only with the write lease, the exclusive right to write.

use super::Recipe;
use crate::config::document::Document;

const LEDGER: &str = include_str!("../../../examples/ledger/recipe.toml");
const WEBSITE: &str = include_str!("../../../examples/website/recipe.toml");

/// Returns a migration table followed by the `[[state.slots]]` header.
fn migration_toml(program: &str, from: &str, to: &str) -> String {
    let argument = |name| format!("{{ kind = \"binding\", name = \"{name}\" }}");
    format!(
        "[state.migration]\nexecutable_artifact = \"{program}\"\nfrom_generations = [\"{from}\"]\n\
         to_generation = \"{to}\"\narguments = [{}, {}]\n[[state.slots]]",
        argument("previous_state_root"),
        argument("state_root")
    )
}

#[test]
fn rejects_invalid_recipes() {
    for (base, from, to, expected) in [
        (LEDGER, "id = \"compile\"", "id = \"test\"", "steps.1.id: is a duplicate"),
        (
            LEDGER,
            "argv = [\"cargo\", \"test\"",
            "argv = [\"/bin/sh\", \"test\"",
            "steps.0.argv: must begin with the bare name",
        ),
        (
            LEDGER,
            "argv = [\"cargo\", \"test\", \"--offline\", \"--locked\"]",
            "argv = []",
            "steps.0.argv: must begin with",
        ),
        (LEDGER, "executable = true", "", "service.executable_artifact: the artifact is not `executable`"),
        (
            LEDGER,
            "executable_artifact = \"ledger\"",
            "executable_artifact = \"other\"",
            "service.executable_artifact: no artifact",
        ),
        (
            LEDGER,
            "transport = \"http\"",
            "transport = \"private\"",
            "service.transport: a private service has no route",
        ),
        (LEDGER, "create-or-open-after-write-lease", "open-at-start", "state.slots.0.startup: a writable slot"),
        (LEDGER, "process-bound-single-writer", "none", "state.slots.0.startup: a read-only slot"),
        (
            LEDGER,
            "[[state.slots]]",
            &migration_toml("other", "ledger-v0", "ledger-v1"),
            "executable_artifact: no `executable`",
        ),
        (
            LEDGER,
            "[[state.slots]]",
            &migration_toml("ledger", "ledger-v1", "ledger-v1"),
            "from_generations: must not contain",
        ),
        (LEDGER, "[[state.slots]]", &migration_toml("ledger", "ledger-v0", "ledger-v2"), "to_generation: must be the"),
        (
            LEDGER,
            "[[state.slots]]",
            &migration_toml("ledger", "ledger-v0", "ledger-v1").replace("previous_", "other_"),
            "arguments: must use the bindings",
        ),
        (LEDGER, "runner = \"build\"\nsource", "source", "artifacts.0.runner: name the runner"),
        (LEDGER, "[state]", "[static_release]\nartifact = \"ledger\"\n[state]", "static_release: a target is"),
        (WEBSITE, "[static_release]\nartifact = \"pages\"", "", "a `[service]` or"),
        (
            WEBSITE,
            "[static_release]",
            "[[conflicts]]\ncapability = \"x\"\nreason = \"y\"\n[static_release]",
            "conflicts: applies only to services",
        ),
        (WEBSITE, "source = ", "runner = \"x\"\nsource = ", "artifacts.0.runner: must be omitted"),
    ] {
        assert!(base.contains(from), "{from}");
        let error = Document::<Recipe>::read("recipe.toml", base.replacen(from, to, 1).as_bytes()).unwrap_err();
        assert!(error.to_string().contains(expected), "{expected}: {error}");
    }
}
