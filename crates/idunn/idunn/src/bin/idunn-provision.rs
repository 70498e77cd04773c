//! `idunn-provision`: prepares a host for its targets, and stops their deployments and restarts.

use clap::Parser;
use idunn::provision::command::{Arguments, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    run(Arguments::parse())
}
