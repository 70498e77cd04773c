//! Tests `vm` in the Windows client. `cargo xtask e2e client-platforms` provides Wine.

use super::background::Background;
use anyhow::{Result, ensure};
use e2e::rental::RentalEnv;
use e2e::{Artifacts, Cli};
use rustix::process::Signal;

#[test]
fn the_client_rents_a_vm_and_runs_a_shell_on_the_console() -> Result<()> {
    let env = RentalEnv::start(&[])?;
    let client = Cli::client(Artifacts::from_environment()?)?;
    std::fs::rename(env.cli().home().join("config"), client.home().join("config"))?;

    // Wine turns SIGINT into Ctrl-C.
    let mut interrupted = Background::start(client.command("vm run --name interrupted --mem 512M -- sleep 100000"))?;
    interrupted.wait_for_output("Waiting for the VM to boot")?;
    interrupted.signal(Signal::INT)?;
    assert_eq!(interrupted.exit_code()?, Some(130), "{}", interrupted.output());
    env.wait_for_no_machines()?;

    let mut held = Background::start(client.command("vm run --hold --name box --mem 512M --tunnel ssh:22:webrtc"))?;
    assert_eq!(held.exit_code()?, Some(0), "{}", held.output());
    assert_eq!(client.json("vm list")?[0]["name"], "box");
    // A stream in text mode would change the line endings, and end at Ctrl-Z.
    let input = "a\nb\r\n\x1aé".repeat(10_000);
    for line in ["vm ssh box -- cat", "vm ssh --transport webrtc box -- cat"] {
        ensure!(client.run_with_input(line, input.as_bytes())?.ok()? == input, "`{line}` changed the data");
    }

    let mut shell = Background::start_on_terminal(client.command("vm ssh box"))?;
    shell.wait_for_output("#")?;
    shell.type_text("printf 'a\\377b\\n'; stty size | tr ' ' x; exit 5\r")?;
    shell.wait_for_output("a\u{fffd}b")?;
    shell.wait_for_output("30x100")?;
    assert_eq!(shell.exit_code()?, Some(5), "{}", shell.output());

    client.output("vm release box")?;
    env.teardown()
}
