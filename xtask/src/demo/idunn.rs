//! `cargo xtask demo idunn`: deploys a stateful service, upgrades it and injects failures.

use super::Options;
use crate::artifacts::{self, BIN};
use crate::host;
use anyhow::{Result, ensure};
use e2e::idunn::{Host, Interruption, story};
use std::time::Instant;

/// Runs the demo in a temporary directory.
pub(super) fn run(options: &Options) -> Result<()> {
    ensure!(options.runs == 1, "`--runs` applies only to the clusters demo");
    host::packages_for_idunn()?;
    let programs = artifacts::idunn(options.build_mode())?;
    let interruption = Interruption::catch()?;
    let start_time = Instant::now();
    let host = Host::new(programs)?;
    interruption.clears(&host);
    story(&host)?;
    host.teardown()?;
    println!("\nall processes have stopped and their files are deleted");
    println!("\nThe demo took {:.0} s. Next:", start_time.elapsed().as_secs_f32());
    for (location, description) in [
        (format!("{BIN}/idunn --help"), "deploy your own service; see docs/idunn/README.md"),
        ("crates/idunn/idunn/examples".to_owned(), "example recipes and bindings"),
        ("crates/idunn/idunn-runtime/examples".to_owned(), "example services"),
    ] {
        println!("  {location:<32}{description}");
    }
    Ok(())
}
