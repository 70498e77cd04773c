//! A requester and several bidders as the services of one host.

use super::*;
use e2e::CommandOutput;
use e2e::service::ServiceHost;

fn install(fixture: &Fixture, host: &ServiceHost, service: &str, handle: &str) -> Result<CommandOutput> {
    fixture.network.account(handle)?;
    let password_file = host.write("password", PASSWORD)?;
    let flags = fixture.market_flags().join(" ");
    host.run(&format!("service install {service} --account {handle} --password-file {password_file} {flags}"))
}

/// Returns the arguments of `service install` for a bidder with more CPUs than any host has.
fn bidder(name: &str, flags: &str) -> String {
    format!("bidder --name {name} --cpus 4096 --memory 1Gi --disk 20Gi --no-prepare {flags}")
}

mod long {
    use super::*;

    #[test]
    fn a_vm_outlasts_the_upgrade_of_its_requester_and_the_removal_of_another_bidder() -> Result<()> {
        let fixture = Fixture::start()?;
        let host = ServiceHost::staged(fixture.artifacts.clone())?;
        let image = ServedImage::start()?.reference();
        let flags = format!(
            "--agent {} --guest-image {}#{} --cache {}",
            fixture.artifacts.agent.display(),
            string(&image["url"])?,
            string(&image["sha256"])?,
            e2e::rental::cache_dir()?.display()
        );
        install(&fixture, &host, &bidder("a", &flags), "first.test")?.ok()?;
        install(&fixture, &host, "requester", TENANT_HANDLE)?.ok()?;
        let account = fixture.network.account("first.test")?;
        account.vouch_for(&fixture.tenant.did)?;
        fixture.tenant.vouch_for(&account.did)?;
        fixture.network.wait_for_offering(&account.did)?;
        let log = host.path("/var/log/socialweb-computer/bidder-a/server.log");
        until("the guest image", WAIT_TIMEOUT, || Ok(fs::read_to_string(&log)?.contains("loaded the guest image")))?;

        let vm = |line: &str| {
            fixture.cli.output(&format!("--state {} vm --requester {line}", host.state("requester").display()))
        };
        let secrets = host.write("secrets.json", r#"[{"path": "/root/token", "value": "private"}]"#)?;
        vm(&format!("run --hold --name box --mem 512Mi --secrets {secrets}"))?;
        let machine = host.process("bidder", "VM")?;
        install(&fixture, &host, &bidder("b", ""), "second.test")?.ok()?;
        assert_eq!(host.processes("bidder", "VM")?.len(), 1);
        host.run("service uninstall bidder --name b --purge --kill-vms")?.ok()?;
        host.run(&format!("{} requester", host.next_release()?.upgrade()))?.ok()?;
        host.run("service restart bidder --name a")?.ok()?;
        assert_eq!(vm("ssh box cat /root/token")?, "private");
        until("a clean audit", WAIT_TIMEOUT, || host.run("service audit")?.ok().map(|_| true))?;

        host.run("service uninstall requester")?.expect_error("the requester has rented VMs (1)")?;
        host.run("service uninstall requester --purge --kill-vms")?.ok()?;
        ensure!(machine.wait_ended(WAIT_TIMEOUT)?, "the VM was not released");
        fixture.relay.teardown()
    }

    #[test]
    fn named_bidders_share_neither_state_nor_an_account() -> Result<()> {
        let fixture = Fixture::start()?;
        let host = ServiceHost::staged(fixture.artifacts.clone())?;
        install(&fixture, &host, &bidder("a", ""), "first.test")?.ok()?;
        let first_server = host.process("bidder", "Server")?;
        let shared_state = format!("--state {}", host.state("bidder-a").display());
        for (service, handle, expected) in [
            (bidder("b", ""), "first.test", "the bidder@a already bids as first.test"),
            (bidder("b", &shared_state), "second.test", "overlaps the state directory of the bidder@a"),
            (bidder("b.c", ""), "second.test", "invalid name"),
            (bidder("b", "--allow-anyone"), "second.test", "does not apply to the bidder"),
            ("requester --name b".into(), TENANT_HANDLE, "only one requester"),
        ] {
            install(&fixture, &host, &service, handle)?.expect_error(expected)?;
        }
        let second = install(&fixture, &host, &bidder("b", ""), "second.test")?;
        ensure!(
            second.errors.contains("together offer 8192 CPUs (bidder@a: 4096, bidder@b: 4096)"),
            "{}",
            second.errors
        );
        second.ok()?;
        host.run("service stop")?.expect_error("add `bidder@a` or `bidder@b`")?;
        assert_eq!(host.json("service stop --name b")?, json!({"role": "bidder", "name": "b", "running": false}));
        host.run("service uninstall bidder@b --purge")?.ok()?;
        ensure!(host.state("bidder-a").exists() && !host.state("bidder-b").exists());
        ensure!(host.process("bidder", "Server")?.id() == first_server.id(), "the other bidder was restarted");
        fixture.relay.teardown()
    }
}
