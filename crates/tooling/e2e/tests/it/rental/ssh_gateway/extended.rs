//! A test that boots further VMs. Part of `cargo xtask e2e extended`.

use super::*;

#[test]
fn only_a_named_vm_is_kept_also_after_a_crash_until_a_sign_out_everywhere() -> Result<()> {
    let env = RentalEnv::start(&["--ssh-vm-memory=512Mi"])?;
    let (cli, user) = (env.cli(), DEV_TENANT_HANDLE);
    let ssh = Ssh::new(cli.home().into(), &cli.json("dev status")?["ssh"], e2e::rental::timeout())?;
    cli.output("ssh-key add key.pub")?;

    // A VM without a name is released when its command has exited.
    assert_eq!(ssh.run("-i key", user, "echo once")?.ok()?.trim(), "once");
    env.wait_for_no_machines()?;

    let named = NAMED_SESSION;
    ssh.run(named, env.tenant.did.as_str(), "echo kept > /root/file")?.ok()?;
    env.crash_gateway()?;
    env.restart_gateway()?;
    let reused = ssh.run(named, user, "cat /root/file")?;
    ensure!(reused.errors.contains("Reusing VM ssh-work"), "{}", reused.errors);
    ensure!(reused.ok()?.trim() == "kept" && env.machines()?.len() == 1);
    ensure!(env.vm("ssh-work")?["expiresAt"].is_string());

    // The recovery from a stolen session ends a running session, and releases its VM.
    let mut session = ssh.spawn(named, user, "echo; cat", Stdio::piped())?;
    let _open_input = session.stdin.take();
    std::io::Read::read_exact(session.stdout.as_mut().context("stdout is a pipe")?, &mut [0])?;
    let revoke = atproto::xrpc::Call::procedure("computer.socialweb.gateway.revokeAllAccess").json(&json!({}));
    output(&env.send_as(&env.cookie, &revoke)?)?;
    let result = finish(session)?;
    ensure!(result.status.code() == Some(1), "{}: {}", result.status, result.errors);
    env.teardown()
}
