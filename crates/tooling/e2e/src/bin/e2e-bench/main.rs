//! The benchmarks that need the end-to-end harness. `cargo xtask bench` builds the artifacts and runs this program.

mod data;
mod deploy;
mod ingress;
mod links;
mod market;
mod proxies;
mod suspension;
mod wake;

use anyhow::{Context, Result};
use clap::Parser;
use e2e::DebianImage;
use std::path::PathBuf;

/// The flags that xtask handles and removes.
const BUILD_FLAGS: &str = "Build options:
      --release   Measure a release build. This is the default
      --no-build  Measure the programs in `E2E_ARTIFACTS` (see `cargo xtask artifacts`)";

#[derive(Parser)]
#[command(bin_name = "cargo xtask bench")]
enum Benchmark {
    #[command(after_help = BUILD_FLAGS)]
    Data(data::Options),
    #[command(after_help = BUILD_FLAGS)]
    Ingress(ingress::Options),
    #[command(after_help = BUILD_FLAGS)]
    Links(links::Options),
    #[command(hide = true)]
    Simulator(links::simulator::Options),
    #[command(after_help = BUILD_FLAGS)]
    Market(market::Options),
    #[command(after_help = BUILD_FLAGS)]
    Proxies(proxies::Options),
    #[command(after_help = BUILD_FLAGS)]
    Wake(wake::Options),
    /// Build the Debian images of `cargo xtask bench headline`, unless they are cached
    #[command(hide = true)]
    BuildImages,
}

fn main() -> Result<()> {
    match Benchmark::parse() {
        Benchmark::Data(options) => data::run(&options),
        Benchmark::Ingress(options) => ingress::run(&options),
        Benchmark::Links(options) => links::run(&options),
        Benchmark::Simulator(options) => links::simulator::run(&options),
        Benchmark::Market(options) => market::run(&options),
        Benchmark::Proxies(options) => proxies::run(&options),
        Benchmark::Wake(options) => wake::run(&options),
        Benchmark::BuildImages => build_images(),
    }
}

fn build_images() -> Result<()> {
    for image in suspension::IMAGES {
        image.build_layer(&DebianImage::cache_dir()?)?;
    }
    Ok(())
}

/// Returns `target/tmp`, which holds the cache directory of a baseline.
fn cache_directory() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    Ok(program.ancestors().nth(2).context("this program is not in a target directory")?.join("tmp"))
}
