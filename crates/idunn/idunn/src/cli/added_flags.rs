//! The flags that are not part of the public `Arguments` and `Command`, which are exhaustive.

use super::{CommandError, Result};
use crate::system::paths::Paths;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::path::{Path, PathBuf};

pub(super) fn add_to(command: Command) -> Command {
    let file_flag =
        |name: &'static str| Arg::new(name).long(name).value_name("FILE").value_parser(value_parser!(PathBuf));
    let state_store = file_flag("state-store")
        .global(true)
        .help("Select the root by the daemon's state file, `ROOT/var/lib/idunn/control.cc`");
    let request = Arg::new("request")
        .long("command")
        .value_name("ID")
        .conflicts_with_all(["target", "incarnations"])
        .help("Show one queued, running or finished request, such as a deployment");
    let recipe = file_flag("recipe").conflicts_with("files").help("Validate this recipe");
    let binding = file_flag("binding")
        .requires("recipe")
        .conflicts_with("files")
        .help("Check that this binding admits the recipe");
    command
        .arg(state_store)
        .mut_subcommand("status", |status| status.arg(request))
        .mut_subcommand("validate", |validate| validate.arg(recipe).arg(binding))
}

/// Returns the root that `--root` and `--state-store` select.
///
/// The state file cannot be elsewhere, because `idunn-provision` finds it by the root to check that a target is down.
pub(super) fn root(matches: &ArgMatches) -> Result<PathBuf> {
    let root = matches.get_one::<PathBuf>("root").expect("`--root` has a default");
    let Some(store) = matches.get_one::<PathBuf>("state-store") else { return Ok(root.clone()) };
    let store = std::path::absolute(store)?;
    let store_below = |root: &Path| Paths::below(root).state.join("control.cc");
    let expected = std::path::absolute(store_below(root))?;
    if store == expected {
        return Ok(root.clone());
    }
    if root == Path::new("/")
        && let Some(implied) = store.ancestors().find(|ancestor| store_below(ancestor) == store)
    {
        return Ok(implied.to_owned());
    }
    Err(CommandError::Other(format!(
        "`--state-store` must be `var/lib/idunn/control.cc` below the root: omit it to use {} \
         (see docs/idunn/upstream.md)",
        expected.display()
    )))
}
