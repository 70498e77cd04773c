//! `idunn-keeper`: the helper processes that keep running while the daemon restarts.
//!
//! Its subcommands monitor a service that runs without systemd, run an L4 proxy, supervise or migrate an unmodified
//! program, and remount a state directory.

use idunn::route::l4::{PROXY_SUBCOMMAND, run_proxy};
use idunn::state::access;
use idunn::state::migration::launcher;
use idunn::workload::process::{KEEPER_SUBCOMMAND, run_keeper};
use idunn::workload::supervisor;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.split_first() {
        Some((command, rest)) if command == KEEPER_SUBCOMMAND => run_keeper(rest),
        Some((command, rest)) if command == PROXY_SUBCOMMAND => run_proxy(rest),
        Some((command, rest)) if command == supervisor::SUBCOMMAND => supervisor::main(rest),
        Some((command, rest)) if command == access::SUBCOMMAND => access::main(rest),
        Some((command, rest)) if command == launcher::SUBCOMMAND => launcher::main(rest),
        _ => {
            eprintln!("idunn-keeper is an internal helper of idunn and is not meant to be run directly");
            ExitCode::from(2)
        }
    }
}
