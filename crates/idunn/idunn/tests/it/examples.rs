//! That the recipes of the examples are those of the programs that show how services are written.

use idunn::admission::admit;
use idunn::document::Document;
use std::fs;
use std::path::Path;
use std::process::Command;

#[test]
fn each_example_is_started_as_its_program_expects() {
    for name in ["greeter", "ledger"] {
        let read = |file: &str| fs::read(Path::new("examples").join(name).join(file)).unwrap();
        let recipe = Document::read("recipe.toml", &read("recipe.toml")).unwrap();
        let plan = admit(&recipe, &Document::read("binding.toml", &read("binding.toml")).unwrap()).unwrap();
        let program = Path::new(env!("CARGO_BIN_EXE_idunn")).with_file_name(format!("examples/staged-{name}"));
        let output = Command::new(program).args(plan.arguments()).env_clear().output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        // Nobody handed it anything, but it has understood its arguments.
        assert!(said.contains("GAMECULT_IDUNN_RUNTIME_BUNDLE"), "{name}: {said}");
    }
}
