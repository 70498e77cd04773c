//! `idunn-provision`: prepares a host for its targets and manages their brakes.

use clap::Parser;
use idunn::provision::command::{Arguments, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    run(Arguments::parse())
}
