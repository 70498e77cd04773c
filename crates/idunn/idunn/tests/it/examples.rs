//! Checks that the example recipes (build and run instructions) match the example services of `idunn-runtime`.

use idunn::config::admission::admit;
use idunn::config::document::Document;
use std::fs;
use std::path::Path;
use std::process::Command;

#[test]
fn example_services_accept_their_recipes_arguments() {
    for name in ["greeter", "ledger"] {
        let read = |file: &str| fs::read(Path::new("examples").join(name).join(file)).unwrap();
        let recipe = Document::read("recipe.toml", &read("recipe.toml")).unwrap();
        let plan = admit(&recipe, &Document::read("binding.toml", &read("binding.toml")).unwrap()).unwrap();
        let program = Path::new(env!("CARGO_BIN_EXE_idunn")).with_file_name(format!("examples/staged-{name}"));
        let output = Command::new(program).args(plan.arguments()).env_clear().output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        // The program gets the arguments from its recipe but none of the variables that the daemon sets. It checks its
        // arguments first, so an error about this variable shows that it accepted them.
        assert!(text.contains("GAMECULT_IDUNN_RUNTIME_BUNDLE"), "{name}: {text}");
    }
}
