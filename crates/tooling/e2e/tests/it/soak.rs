//! Short runs of `cargo xtask soak`.

use anyhow::{Result, ensure};
use std::path::Path;
use std::process::Command;

fn soak(flag: &str) -> Result<()> {
    if !rustix::process::geteuid().is_root() || !Path::new("/dev/loop-control").exists() {
        test_support::skip!("the soak needs root and loop devices");
    }
    let seed_flag = format!("--seed={}", test_support::seed());
    let status = Command::new(env!("CARGO_BIN_EXE_soak")).args([flag, "--accounts=2", &seed_flag]).status()?;
    ensure!(status.success(), "the soak has failed; its steps are above");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn both_deployments_recover_from_a_minute_of_faults() -> Result<()> {
        soak("--minutes=1")
    }

    #[test]
    fn both_deployments_recover_from_each_kind_of_fault() -> Result<()> {
        soak("--faults=each")
    }
}
