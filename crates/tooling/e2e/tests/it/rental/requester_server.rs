//! Rents through `requester run`, on a market without a gateway.

mod services;

use super::requested_image::ServedImage;
use anyhow::{Context, Result, ensure};
use e2e::gateway::{PASSWORD, block_on, string};
use e2e::market::{Account, Bidder, Launch, LinkRelay, Network, TENANT_HANDLE};
use e2e::{Artifacts, Cli, Kubectl, Mode, Streaming, WAIT_TIMEOUT, until};
use market_protocol::RecordType;
use market_protocol::records::{Accept, Receipt, Vouch};
use serde_json::{Value, json};
use std::fs;
use std::net::Ipv4Addr;

struct Fixture {
    artifacts: Artifacts,
    cli: Cli,
    network: Network,
    relay: LinkRelay,
    tenant: Account,
}

impl Fixture {
    fn start() -> Result<Self> {
        let artifacts = Artifacts::from_environment()?;
        let cli = Cli::new(artifacts.clone())?;
        fs::write(cli.home().join("password"), PASSWORD)?;
        let network = Network::local()?;
        let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
        Ok(Self { tenant: network.account(TENANT_HANDLE)?, artifacts, cli, network, relay })
    }

    fn market_flags(&self) -> Vec<String> {
        [self.network.flags(), vec![format!("--link-relay={}", self.relay.url)]].concat()
    }

    /// Starts a bidder that trusts the tenant.
    fn bidder(&self, mode: Mode, flags: &[&str]) -> Result<Bidder> {
        let account = self.network.account("host.test")?;
        account.vouch_for(&self.tenant.did)?;
        let launch = Launch::with_flags(flags).with_defaults(&self.market_flags());
        let bidder = Bidder::with_mode(mode, &self.artifacts, account, &launch)?;
        self.network.wait_for_offering(&bidder.account.did)?;
        Ok(bidder)
    }

    fn run_line(&self, flags: &str) -> String {
        format!("requester run --account {TENANT_HANDLE} {} {flags}", self.market_flags().join(" "))
    }

    /// Starts the tenant's requester. Dropping the result sends it SIGKILL.
    fn requester(&self, flags: &str) -> Result<Streaming> {
        let process = self.cli.stream(&self.run_line(flags))?;
        process.wait_for_output("the requester is ready", WAIT_TIMEOUT)?;
        Ok(process)
    }

    fn sign_in(&self) -> Result<()> {
        let mut command = self.cli.stream("requester sign-in")?;
        let prompt = command.wait_for_output("Waiting for the sign-in", WAIT_TIMEOUT)?;
        let link = prompt.lines().find_map(|line| line.strip_prefix("    ")).context("the prompt has no link")?;
        command.write_stdin(&format!("{}\n", block_on(self.network.approve(TENANT_HANDLE, &link.parse()?))?))?;
        let (status, text) = command.wait(WAIT_TIMEOUT)?;
        ensure!(status.success() && text.contains("sign-in:  until"), "{text}");
        Ok(())
    }

    fn kubectl(&self) -> Result<Kubectl> {
        self.cli.output("requester kubeconfig --file kubeconfig")?;
        Ok(Kubectl::new(&self.artifacts.kubectl, self.cli.home(), self.cli.home().join("kubeconfig")))
    }
}

fn object(kind: &str, spec: &Value) -> String {
    json!({"apiVersion": api::API_VERSION, "kind": kind, "metadata": {"name": "shop"}, "spec": spec}).to_string()
}

#[test]
fn a_requester_keeps_its_objects_and_vms_across_a_crash() -> Result<()> {
    let fixture = Fixture::start()?;
    let Fixture { cli, tenant, .. } = &fixture;
    let bidder = fixture.bidder(Mode::InProcess, &[])?;
    let guests = bidder.simulated_host()?.guests(&fixture.artifacts.program)?;
    bidder.stop()?;
    bidder.start()?;
    cli.run("vm list --requester")?.expect_error("no requester is running")?;
    let requester = fixture.requester("")?;
    cli.run("vm run --requester --hold")?.expect_error("run `requester sign-in`")?;
    fixture.sign_in()?;

    let kubectl = fixture.kubectl()?;
    kubectl.run_with(&["create", "-f", "-"], object("Cluster", &json!({})))?.expect_error("no clusters")?;
    kubectl.apply(&object("ComputeContract", &json!({"release": true})))?;
    kubectl.run_ok(&["delete", "computecontract/shop"])?;
    let vouch = json!({"collection": Vouch::NSID, "rkey": bidder.account.did, "record": {"kind": "vouch"}});
    kubectl.apply(&object("AtprotoRecord", &vouch))?;
    until("the vouch", WAIT_TIMEOUT, || Ok(tenant.records(Vouch::NSID)?.len() == 1))?;
    let secrets = json!([{"contract": "web", "secretsRef": {"name": "app", "directory": "/etc/app"}}]);
    let infra = object("Infra", &json!({"contracts": [{"name": "web", "state": "requested"}], "secrets": secrets}));
    let deliver = |token: &str| {
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "app"}, "stringData": {"token": token}});
        kubectl.apply(&format!("{secret}\n{infra}"))?;
        let version = kubectl.get("secret/app")?["metadata"]["resourceVersion"].take();
        let mut status = Value::Null;
        until("the secret in the VM", WAIT_TIMEOUT, || {
            guests.reconcile()?;
            status = kubectl.get("infra/shop")?["status"].take();
            Ok(status["phase"] == "deployed" && status["contracts"][0]["secretsVersion"] == version)
        })
        .with_context(|| status.to_string())?;
        let receipt = string(&status["contracts"][0]["receipt"])?;
        assert_eq!(fs::read_to_string(guests.path(&receipt, "/etc/app/token"))?, token);
        anyhow::Ok(())
    };
    deliver("first")?;

    drop(requester);
    assert_eq!(cli.run("requester status")?.status.code(), Some(3));
    cli.run(&fixture.run_line("--account host.test"))?.expect_error("belongs to the account")?;
    let _requester = fixture.requester("")?;
    // Another test may have taken the port meanwhile.
    fixture.kubectl()?;
    deliver("second")?;
    assert_eq!(bidder.account.records(Receipt::NSID)?.len(), 1);
    assert_eq!(cli.json("vm list --requester")?[0]["name"], "shop-web");
    cli.run("vm ssh --requester other")?.expect_error("vm list --requester")?;
    cli.output("vm release --requester shop-web")?;
    kubectl.run_ok(&["delete", "infra/shop"])?;
    until("the end of the VM", WAIT_TIMEOUT, || Ok(guests.reconcile()?.is_empty()))?;
    until("the deletion of the accept", WAIT_TIMEOUT, || Ok(tenant.records(Accept::NSID)?.is_empty()))?;
    bidder.teardown()?;
    fixture.relay.teardown()
}

/// Returns the severity that `doctor requester` reports for a check.
fn severity(cli: &Cli, check: &str) -> Result<String> {
    let run = cli.run("doctor requester -o json")?;
    let report: Value = serde_json::from_str(&run.output).with_context(|| run.errors.clone())?;
    let finding = report["findings"].as_array().into_iter().flatten().find(|finding| finding["check"] == check);
    string(&finding.with_context(|| format!("{check} is not in {report}"))?["severity"])
}

#[test]
fn a_requester_follows_its_root_object_and_answers_doctor() -> Result<()> {
    const ROOT: &str = "marketrequester/requester";
    let fixture = Fixture::start()?;
    let cli = &fixture.cli;
    assert_eq!(severity(cli, "server")?, "error");
    let requester = fixture.requester("")?;
    assert_eq!(severity(cli, "sign-in")?, "error");
    fixture.sign_in()?;
    for check in ["server", "sign-in", "renting", "link-relay", "market-relay"] {
        assert_eq!(severity(cli, check)?, "ok", "{check}");
    }

    let kubeconfig = cli.state().join("requester-server/admin.kubeconfig");
    let operator = Kubectl::new(&fixture.artifacts.kubectl, cli.home(), kubeconfig);
    let patch = |spec: Value| operator.run(&["patch", ROOT, "--type=merge", "-p", &json!({"spec": spec}).to_string()]);
    let wait_for_phase = |phase: &str| {
        operator.until(ROOT, |root| {
            root["status"]["phase"] == phase && root["status"]["observedGeneration"] == root["metadata"]["generation"]
        })
    };
    wait_for_phase("Running")?;
    patch(json!({"gracePeriodSeconds": 60}))?.expect_error("rents no nodes")?;
    patch(json!({"suspend": true, "maxVmsPerAccount": 0}))?.ok()?;
    wait_for_phase("Suspended")?;

    drop(requester);
    let _requester = fixture.requester("")?;
    cli.run("vm run --requester --hold")?.expect_error("has suspended renting")?;
    assert_eq!(severity(cli, "renting")?, "warning");
    patch(json!({"suspend": false}))?.ok()?;
    wait_for_phase("Running")?;
    cli.run("vm run --requester --hold")?.expect_error("limit of 0 VMs")?;
    fixture.relay.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_bidder_declines_plain_vms_until_it_has_downloaded_and_verified_its_image() -> Result<()> {
        let fixture = Fixture::start()?;
        let image = ServedImage::start()?.reference();
        let url = string(&image["url"])?;
        let digest = string(&image["sha256"])?;
        let wrong_digest = format!("--guest-image={url}#{}", "0".repeat(64));
        let bidder = fixture.bidder(Mode::Vms, &["--no-prepare", &wrong_digest])?;
        until("the refusal of the image", WAIT_TIMEOUT, || {
            Ok(bidder.log().contains(&format!("has SHA-256 {digest}")))
        })?;
        fixture.tenant.vouch_for(&bidder.account.did)?;
        let _requester = fixture.requester("--password-file password")?;
        fixture.cli.run("vm run --requester --hold")?.expect_error("has not downloaded its guest image")?;

        let error = bidder.start_with(&["--guest-image", &url]).err().context("the bidder started without a digest")?;
        ensure!(format!("{error:#}").contains("needs --guest-image-sha256"), "{error:#}");
        let load_count = || bidder.log().matches("loaded the guest image").count();
        bidder.start_with(&["--guest-image", &url, "--guest-image-sha256", &digest])?;
        until("the download", WAIT_TIMEOUT, || Ok(load_count() == 1))?;
        fixture.cli.run("vm run --requester --hold --mem 128Mi")?.expect_error("guest image needs at least")?;

        bidder.start_with(&[&format!("--guest-image={url}/removed#{digest}")])?;
        ensure!(load_count() == 2, "the bidder has not used its stored copy");
        fs::write(bidder.state().join("downloaded-image/vmlinux"), "damaged")?;
        bidder.start_with(&[&format!("--guest-image={url}#{digest}")])?;
        until("the replacement of a damaged copy", WAIT_TIMEOUT, || Ok(load_count() == 3))?;
        bidder.teardown()?;
        fixture.relay.teardown()
    }

    #[test]
    fn a_vm_expires_while_no_command_runs() -> Result<()> {
        let fixture = Fixture::start()?;
        let bidder = fixture.bidder(Mode::InProcess, &[])?;
        let guests = bidder.simulated_host()?.guests(&fixture.artifacts.program)?;
        bidder.stop()?;
        bidder.start()?;
        fixture.tenant.vouch_for(&bidder.account.did)?;
        let _requester = fixture.requester("--password-file password")?;
        // The guest has not booted, so the command keeps renewing the lease until it is killed.
        let command = fixture.cli.stream("vm run --requester --lease 20s -- true")?;
        until("the receipt", WAIT_TIMEOUT, || Ok(bidder.account.records(Receipt::NSID)?.len() == 1))?;
        drop(command);
        until("the release", WAIT_TIMEOUT, || Ok(fixture.tenant.records(Accept::NSID)?.is_empty()))?;
        ensure!(guests.reconcile()?.is_empty(), "the VM remains");
        let rentals = fixture.cli.json("vm list --requester --all")?;
        ensure!(rentals[0]["end"].to_string().contains("expir"), "{rentals}");
        bidder.teardown()?;
        fixture.relay.teardown()
    }
}
