//! Finds out whether a restored server replaces the original.
//!
//! No backup shows whether the original still runs: an idle server writes once a day, and one whose backups fail never
//! does. Only the operator can therefore say so.

use crate::arguments::backup::RestoreOptions;
use crate::commands::terminal;
use anyhow::{Result, bail};

const EFFECT: &str = "A restored server takes the place of the original. If that one still runs, it loses its cloud VMs and \
                      rented nodes, and takes no more backups";

/// Returns whether the restore is a drill. Without a flag, it asks on a terminal, and fails elsewhere.
pub(super) fn is_drill(options: &RestoreOptions) -> Result<bool> {
    if options.drill || options.replace {
        return Ok(options.drill);
    }
    if !terminal::is_present() {
        bail!("pass --replace if the original server is lost or stopped for good, or --drill for a test. {EFFECT}");
    }
    eprintln!("{EFFECT}.");
    loop {
        let question = "Type `replace` if the original is lost or stopped for good, or `drill` for a test";
        match terminal::ask(question)?.as_str() {
            "replace" => return Ok(false),
            "drill" => return Ok(true),
            _ => {}
        }
    }
}
