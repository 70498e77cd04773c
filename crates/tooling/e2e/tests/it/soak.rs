//! One minute of `cargo xtask soak`.

use anyhow::{Result, ensure};
use std::process::Command;

mod long {
    use super::*;

    #[test]
    fn both_deployments_recover_from_a_minute_of_faults() -> Result<()> {
        if !rustix::process::geteuid().is_root() {
            test_support::skip!("the soak needs root");
        }
        let status = Command::new(env!("CARGO_BIN_EXE_soak")).args(["--minutes=1", "--seed=1"]).status()?;
        ensure!(status.success(), "the soak has failed; its steps are above");
        Ok(())
    }
}
