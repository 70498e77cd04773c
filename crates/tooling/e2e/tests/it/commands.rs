//! The commands of the tree behave like their aliases, which the other tests run. No node starts.

use anyhow::{Context, Result, ensure};
use e2e::{Mode, TestEnv};

#[test]
fn commands_print_the_same_as_their_aliases() -> Result<()> {
    let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
    let run = |command_line: &str| env.run(&command_line.split(' ').collect::<Vec<_>>());
    run("cluster create dev")?;
    run("admin ingress grant shop.test --cluster dev")?;
    for (command, alias, arguments, expected) in [
        ("admin status", "status", "-o json", r#""running": true"#),
        ("admin ingress", "ingress", "list", "shop.test"),
        ("market policy", "policy", "check requester-tangled-vouch", "the policy is valid"),
        ("vm run", "run request", "--dry-run --hold --name sample --cpus 2", "sample"),
    ] {
        let (output, alias_output) = (run(&format!("{command} {arguments}"))?, run(&format!("{alias} {arguments}"))?);
        ensure!(output.contains(expected), "`{command}` printed {output}");
        ensure!(output == alias_output, "`{command}` printed {output}, but `{alias}` printed {alias_output}");
    }

    let empty = env.directory().join("empty");
    for (command, alias, expected) in [
        ("service list --root", "units list --root", "socialweb-computer service install"),
        ("bidder image verify", "guest-image verify", "empty"),
    ] {
        let failure = |command: &str| {
            let error = run(&format!("{command} {}", empty.display())).err().context("the command succeeded")?;
            anyhow::Ok(error.to_string().split_once("` failed ").context("the command did not run")?.1.to_owned())
        };
        let error = failure(command)?;
        ensure!(error.contains(expected) && error == failure(alias)?, "`{command}` failed with {error}");
    }
    env.teardown()
}
