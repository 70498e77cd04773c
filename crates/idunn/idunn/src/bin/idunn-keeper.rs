//! The small program that stays when Idunn itself is restarted: it keeps a service of the process driver, or holds an
//! endpoint of the L4 driver. It also supervises and migrates unmodified programs and remounts state directories.

use idunn::migration::launcher;
use idunn::route::front::{FRONT, hold};
use idunn::workload::process::{KEEPER, keep};
use idunn::{state_access, supervisor};
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.split_first() {
        Some((command, rest)) if command == KEEPER => keep(rest),
        Some((command, rest)) if command == FRONT => hold(rest),
        Some((command, rest)) if command == supervisor::SUBCOMMAND => supervisor::main(rest),
        Some((command, rest)) if command == state_access::SUBCOMMAND => state_access::main(rest),
        Some((command, rest)) if command == launcher::SUBCOMMAND => launcher::main(rest),
        _ => {
            eprintln!("idunn-keeper is started by idunn, not by hand");
            ExitCode::from(2)
        }
    }
}
