//! `cargo xtask demo idunn`: deploys a stateful service, upgrades it and injects failures.

use super::Options;
use crate::artifacts::{self, BIN_DIR};
use crate::host;
use anyhow::{Result, ensure};
use e2e::idunn::{Host, InterruptHandler, run_scenario};
use std::time::Instant;

/// Runs the demo in a temporary directory.
pub(super) fn run(options: &Options) -> Result<()> {
    ensure!(options.runs == 1, "`--runs` applies only to the clusters demo");
    host::install_idunn_demo_packages()?;
    let programs = artifacts::build_idunn(options.build_mode())?;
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
        println!("  {location:<32}{description}");
    }
    Ok(())
}
