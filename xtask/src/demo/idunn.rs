//! `cargo xtask demo idunn`: a service with state from its repository to its clients, and everything that can happen to it.

use super::Options;
use crate::artifacts::{self, BIN};
use crate::host;
use anyhow::{Result, ensure};
use e2e::idunn::{Host, Interruption, story};
use std::time::Instant;

/// Tells the story once, on a host of its own in a directory.
pub(super) fn run(options: &Options) -> Result<()> {
    ensure!(options.runs == 1, "`--runs` is for the story of clusters, whose times it compares");
    host::packages_for_idunn()?;
    let programs = artifacts::idunn(options.purpose())?;
    let interruption = Interruption::catch()?;
    let begin = Instant::now();
    let host = Host::set(programs)?;
    interruption.clears(&host);
    story(&host)?;
    host.strike()?;
    println!("\neverything ended; nothing is left");
    println!("\nThe story took {:.0} s. Next:", begin.elapsed().as_secs_f32());
    for (what, why) in [
        (format!("{BIN}/idunn --help"), "the README shows how to deploy a service of your own"),
        ("crates/idunn/idunn/examples".to_owned(), "recipes and bindings to begin with"),
        ("crates/idunn/idunn-runtime/examples".to_owned(), "services to begin with"),
    ] {
        println!("  {what:<32}{why}");
    }
    Ok(())
}
