//! Development tasks: `cargo xtask check | test | e2e | demo | bench | fuzz | dist`.

mod artifacts;
mod bench;
mod check;
mod clients;
mod conda;
mod cross;
mod debian;
mod demo;
mod dist;
mod fuzz;
mod host;
mod interop;
mod kvm;
mod layers;
mod links;
mod step;
mod test;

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
    /// Check formatting, layers, Markdown links, dependencies, clippy and rustdoc; warnings are errors
    Check,
    /// Install prerequisites, then run all checks and tests
    Test(test::Options),
    /// Install prerequisites, then run the end-to-end tests with kubectl and real VMs
    E2e(test::EndToEndOptions),
    /// Install prerequisites, then scale a cluster from zero nodes to a running Pod and back
    Demo(demo::Options),
    /// Run a benchmark of docs/reference/performance.md
    Bench(bench::Options),
    /// Fuzz the parsers of untrusted input, with coverage guidance
    Fuzz(fuzz::Options),
    /// Build the programs, a busybox image and kubectl into target/bin, and print their paths
    Artifacts,
    /// Build the release tarballs and Debian packages for amd64 and arm64 into target/dist
    Dist(dist::Options),
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Command::Check => check::run(),
        Command::Test(options) => test::run(&options),
        Command::E2e(options) => test::run_end_to_end(&options),
        Command::Demo(options) => demo::run(&options),
        Command::Bench(options) => bench::run(&options),
        Command::Fuzz(options) => fuzz::run(&options),
        Command::Artifacts => artifacts::build_and_print(),
        Command::Dist(options) => dist::run(&options),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("\nerror: {error:#}");
            ExitCode::FAILURE
        }
    }
}
