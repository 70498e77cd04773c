//! The commands of the operator run without a node.

use anyhow::{Context, Result, ensure};
use e2e::{Mode, TestEnv};

#[test]
fn commands_print_their_results_and_errors() -> Result<()> {
    let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
    let run = |command_line: &str| env.run(&command_line.split(' ').collect::<Vec<_>>());
    run("cluster create dev")?;
    run("admin ingress grant shop.test --cluster dev")?;
    for (command, expected) in [
        ("admin status -o json", r#""running": true"#),
        ("admin ingress list", "shop.test"),
        ("market policy check requester-tangled-vouch", "the policy is valid"),
        ("vm run --dry-run --hold --name sample --cpus 2", "sample"),
    ] {
        let output = run(command)?;
        ensure!(output.contains(expected), "`{command}` printed {output}");
    }

    let empty = env.directory().join("empty");
    for (command, expected) in
        [("service list --root", "socialweb-computer service install"), ("bidder image verify", "empty")]
    {
        let error = run(&format!("{command} {}", empty.display())).err().context("the command succeeded")?.to_string();
        let message = error.split_once("` failed ").context("the command did not run")?.1;
        ensure!(message.contains(expected), "`{command}` failed with {message}");
    }
    env.teardown()
}
