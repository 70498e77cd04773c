//! `idunn`: the daemon and the operator commands.

use clap::Parser;
use idunn::cli::{arguments::Arguments, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    run(Arguments::parse())
}
