//! `cargo xtask demo idunn`: deploys a stateful service, upgrades it and injects failures.

use anyhow::Result;
use e2e::idunn::{Host, InterruptHandler, Programs, run_scenario};
use std::time::Instant;
use test_artifacts::BIN_DIR;

/// Runs the demo in a temporary directory.
pub(super) fn run() -> Result<()> {
    let programs = Programs::from_environment()?;
    let interrupt_handler = InterruptHandler::install()?;
    let start_time = Instant::now();
    let host = Host::new(programs)?;
    interrupt_handler.watch_host(&host);
    run_scenario(&host)?;
    host.teardown()?;
    println!("\nall processes have stopped and their files are deleted");
    println!("\nThe demo took {:.0} s. Next:", start_time.elapsed().as_secs_f32());
    for (location, description) in [
        (format!("{BIN_DIR}/idunn --help"), "deploy your own service; see docs/idunn/README.md"),
        ("crates/idunn/idunn/examples".to_owned(), "example recipes and bindings"),
        ("crates/idunn/idunn-runtime/examples".to_owned(), "example services"),
    ] {
        println!("  {location:<35}  {description}");
    }
    Ok(())
}
