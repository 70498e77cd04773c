//! `idunn`: the daemon, and what operators ask of it.

use clap::Parser;
use idunn::cli::{arguments::Arguments, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    run(Arguments::parse())
}
