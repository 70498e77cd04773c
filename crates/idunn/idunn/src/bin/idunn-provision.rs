//! `idunn-provision`: creates the directories and keys that a service needs, and pauses or resumes its deployments.

use clap::Parser;
use idunn::provision::command::{Arguments, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    run(Arguments::parse())
}
