//! Tests that boot several VMs or wait for leases to expire. Part of `cargo xtask e2e extended`.

use super::*;

#[test]
fn a_lease_is_renewed_until_the_command_is_killed() -> Result<()> {
    let env = RentalEnv::start(&[])?;
    for requests in [Requests::on_gateway(&env), Requests::standalone(&env)?] {
        let mut session = requests.start_session("--name leased --lease 20s")?;
        let expiry: jiff::Timestamp = serde_json::from_value(requests.vm("leased")?["expiresAt"].take())?;
        until("the first expiry", timeout(), || Ok(jiff::Timestamp::now() > expiry))?;
        assert_eq!(requests.run("ssh leased", &["echo alive"], b"")?.ok()?, "alive\n");
        session.signal(Signal::KILL)?;
        assert_eq!(requests.wait_for_end("leased")?["expired"], true);
        env.wait_for_no_machines()?;
    }
    env.teardown()
}

#[test]
fn a_session_reports_why_its_vm_ended() -> Result<()> {
    let env = RentalEnv::start(&[])?;
    let mut session = Requests::on_gateway(&env).start_session("--name killed")?;
    env.machines()?[0].kill()?;
    assert_eq!(session.exit_code()?, Some(1));
    assert!(session.output().contains("(vmm_exited)"), "{}", session.output());
    env.wait_for_no_machines()?;

    let requests = Requests::standalone(&env)?;
    let mut session = requests.start_session("--name off")?;
    // The connection may close before the command's exit code arrives.
    requests.run("ssh off", &["systemctl poweroff"], b"")?;
    assert_eq!(session.exit_code()?, Some(1), "{}", session.output());
    assert!(session.output().contains("(guest_poweroff)"), "{}", session.output());
    env.teardown()
}

#[test]
fn a_standalone_vm_gets_its_secrets_and_is_released_by_another_command() -> Result<()> {
    let env = RentalEnv::start(&[])?;
    let requests = Requests::standalone(&env)?;
    fs::write(env.cli().home().join("secrets.yaml"), "- {path: /root/token, value: s3cret}")?;
    let mut session = requests.start_session("--name box --secrets secrets.yaml")?;
    assert_eq!(requests.run("ssh box", &["cat /root/token"], b"")?.ok()?, "s3cret");
    requests.output("release box")?;
    assert_eq!(session.exit_code()?, Some(1), "{}", session.output());

    let mut session = requests.start_session("--name box")?;
    session.signal(Signal::TERM)?;
    assert_eq!(session.exit_code()?, Some(143), "{}", session.output());
    assert!(!env.cli().state().join("requester/1").exists(), "the first rental's directory is reused");
    env.teardown()
}

#[test]
fn the_library_example_runs_a_command() -> Result<()> {
    let env = RentalEnv::start(&[])?;
    let variables: std::collections::BTreeMap<String, String> = serde_json::from_value(env.cli().json("dev env")?)?;
    let mut command = Command::new(Artifacts::from_environment()?.program.with_file_name("examples/rent_vm"));
    command.arg("echo $((6 * 7))").envs(variables);
    let mut example = Background::start(command)?;
    assert!(example.exit_code()? == Some(0) && example.output().contains("\n42\n"), "{}", example.output());
    env.teardown()
}
