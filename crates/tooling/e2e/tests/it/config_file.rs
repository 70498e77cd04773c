//! `serve --config-file`, and the check of such a file. No node starts.

use anyhow::{Result, ensure};
use e2e::{Artifacts, Cli, WAIT_TIMEOUT};
use std::fs;

#[test]
fn serve_reads_the_file_and_a_flag_replaces_its_key() -> Result<()> {
    let cli = Cli::new(Artifacts::from_environment()?)?;
    let directory = cli.home().join("etc");
    fs::create_dir(&directory)?;
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}";
    fs::write(directory.join("policy.yaml"), policy)?;
    let keys = "no-prepare = true\nlog = 'loud'\naudit-policy-file = 'policy.yaml'\naudit-log-path = 'file.log'";
    fs::write(directory.join("serve.toml"), keys)?;
    cli.run("service run gateway --config-file etc/serve.toml --check")?.expect_error("invalid log filter")?;
    cli.run("serve --config-file etc/serve.toml")?.expect_error("invalid log filter")?;

    // `--audit-log-path` requires `--audit-policy-file`, which only the file has.
    let server = cli.stream("--state own serve --config-file etc/serve.toml --log info --audit-log-path flag.log")?;
    server.wait_for_output("serving address=", WAIT_TIMEOUT)?;
    ensure!(cli.json("--state own admin status")?["running"] == true);
    ensure!(cli.home().join("flag.log").exists(), "the flag's path does not start at the working directory");
    ensure!(!directory.join("file.log").exists(), "the flag has not replaced the key");
    Ok(())
}
