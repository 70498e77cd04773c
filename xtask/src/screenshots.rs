//! `cargo xtask screenshots`: replaces the manual's screenshots with those of a browser test.

use crate::step::{target_directory, workspace_root};
use crate::{e2e, host};
use anyhow::{Context, Result};
use std::fs;

const TEST: &str = "console::extended::a_shop_runs_on_local_and_rented_nodes";
const FILES: [&str; 2] = ["app.png", "cluster.png"];

pub(crate) fn run() -> Result<()> {
    host::install_test_packages()?;
    host::install_console_font()?;
    let mut tests = e2e::suite_tests(TEST)?;
    e2e::prepare(&mut tests)?;
    tests.run("the sample shop")?.finish(&|_| "cargo xtask screenshots".to_owned())?;
    for file in FILES {
        let source = target_directory().join(format!("tmp/console/shop-{file}"));
        let destination = workspace_root().join("docs/images").join(file);
        fs::copy(&source, &destination)
            .with_context(|| format!("cannot copy {} to {}", source.display(), destination.display()))?;
        println!("wrote {}", destination.display());
    }
    Ok(())
}
