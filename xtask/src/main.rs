//! Development tasks: `cargo xtask check | test | e2e | suites | soak | demo | bench | fuzz | features | dist`.

mod artifacts;
mod bench;
mod check;
mod clients;
mod conda;
mod cross;
mod cultlib_peer;
mod debian;
mod demo;
mod dist;
mod e2e;
mod features;
mod fuzz;
mod host;
mod interop;
mod kvm;
mod layers;
mod links;
mod manual;
mod platforms;
mod screenshots;
mod shared_target;
mod soak;
mod step;
mod suites;
mod test;
mod workspace;

use clap::{Parser, Subcommand};
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", about = "Development tasks", max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Check formatting, layers, features, the manual, dependencies, clippy and rustdoc; warnings are errors
    Check,
    /// Install prerequisites, then run the checks and the short tests, all tests, or those that match a filter
    Test(test::Options),
    /// Install prerequisites, then run the end-to-end tests or one named suite
    E2e(e2e::Options),
    /// Run every named suite that this host can run, and print a table of the results
    Suites(suites::Options),
    /// Run the whole system under random operations and faults
    Soak(soak::Options),
    /// Install prerequisites, then scale a cluster from zero nodes to a running Pod and back
    Demo(demo::Options),
    /// Run a benchmark of docs/internals/benchmarks.md
    Bench(bench::Options),
    /// Fuzz the parsers of untrusted input, with coverage guidance
    Fuzz(fuzz::Options),
    /// Update the manifests so that every debug build has the same features
    Features,
    /// Build the programs, a busybox image and kubectl into target/bin, and print their paths
    Artifacts,
    /// Deploy a sample shop on a local gateway, and replace the console's screenshots in docs/images
    Screenshots,
    /// Build the server's packages and the client's archives into target/dist
    Dist(dist::Options),
}

fn run(command: Command) -> anyhow::Result<()> {
    shared_target::claim()?;
    match command {
        Command::Check => check::run(),
        Command::Test(options) => test::run(&options),
        Command::E2e(options) => e2e::run(&options),
        Command::Suites(options) => suites::run(&options),
        Command::Soak(options) => soak::run(&options),
        Command::Demo(options) => demo::run(&options),
        Command::Bench(options) => bench::run(&options),
        Command::Fuzz(options) => fuzz::run(&options),
        Command::Features => features::update(),
        Command::Screenshots => screenshots::run(),
        Command::Artifacts => artifacts::build_and_print(),
        Command::Dist(options) => dist::run(&options),
    }
}

fn main() -> ExitCode {
    match run(Arguments::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<step::Reported>() => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("\nerror: {error:#}");
            ExitCode::FAILURE
        }
    }
}
