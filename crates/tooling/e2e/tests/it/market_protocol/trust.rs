//! The `vouch`, `identity` and `policy` commands.
//!
//! A tenant rents VMs from a host (bidder) only if the two *vouch* for each other. The bidder's account can instead be
//! the *agent* of an *operator*, whose vouches then apply. The *reference PDS* is the official account server.

use super::{request_node, wait_for_record};
use anyhow::{Context, Result, ensure};
use e2e::gateway::PASSWORD;
use e2e::market::{Market, MarketOptions, Network};
use e2e::{Artifacts, Cli, CommandOutput};
use market_protocol::records::Receipt;
use serde_json::{Value, json};

/// Runs a command with an account's password instead of a login.
fn run_as(cli: &Cli, network: &Network, handle: &str, command: &str) -> Result<CommandOutput> {
    std::fs::write(cli.home().join("password"), format!("{PASSWORD}\r\n"))?;
    let mut flags = network.flags();
    flags.retain(|flag| !flag.starts_with("--market-relay"));
    cli.run(&format!("{command} --account {handle} --password-file password {}", flags.join(" ")))
}

#[test]
fn policy_check_accepts_the_example_and_names_a_mistake() -> Result<()> {
    let cli = Cli::new(Artifacts::from_environment()?)?;
    let (example, file) =
        (include_str!("../../../../../../examples/market-policy.yaml"), cli.home().join("policy.yaml"));
    let command = "market policy check policy.yaml";
    std::fs::write(&file, example)?;
    assert_eq!(cli.output(command)?.trim(), "the policy is valid");
    std::fs::write(&file, example.replace("id: size", "id: cpus"))?;
    cli.run(command)?.expect_error("steps.size.outputs.allow is not defined")?;
    Ok(())
}

#[test]
fn the_gateway_lists_online_bidders_with_both_vouches() -> Result<()> {
    let market = Market::with_options(MarketOptions { vouch: false, ..MarketOptions::simulated(1) })?;
    let (gateway, bidder) = (&market.gateway, &market.bidders[0]);
    let wait_for = |field: &str, expected: bool| -> Result<Value> {
        let mut listed = Value::Null;
        e2e::until(&format!("{field} to be {expected}"), e2e::WAIT_TIMEOUT, || {
            // A rate-limited call counts as no change.
            let response = gateway.try_call(&market.session, "listBidders", &json!({}))?;
            listed = response.json::<Value>().unwrap_or_default()["bidders"][0].clone();
            Ok(listed[field] == expected)
        })?;
        Ok(listed)
    };
    let listed = wait_for("accepting", true)?;
    assert_eq!(
        [&listed["handle"], &listed["vouched"], &listed["vouchesBack"]],
        [&json!("bidder1.test"), &json!(false), &json!(false)]
    );
    assert_eq!(listed["maxCpus"], bidder.status()?["capacity"]["cpus"]);

    gateway.call(&market.session, "updateTrust", &json!({"change": "vouch", "subject": "bidder1.test"}))?;
    assert_eq!(wait_for("vouched", true)?["vouchesBack"], false);
    bidder.run("bidder vouch tenant1.test")?.ok()?;
    wait_for("vouchesBack", true)?;
    bidder.run("bidder suspend")?.ok()?;
    wait_for("accepting", false)?;

    let page_url: atproto::Url = e2e::gateway::string(&bidder.status()?["statusUrl"])?.parse()?;
    let port = page_url.port().context("the status page has no port")?;
    let page = |host: &str| e2e::ingress::Site { host: format!("{host}:{port}"), port };
    page("127.0.0.1").expect("/", 200, "<title>Suspended: bidder bidder1.test</title>")?;
    page("other.test").expect("/", 421, "open this page at 127.0.0.1")?;
    market.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_tenant_rents_from_the_agent_of_an_operator_that_it_vouches_for() -> Result<()> {
        let market = Market::with_options(MarketOptions { vouch: false, ..MarketOptions::simulated(1) })?;
        let (cli, bidder, operator) = (&market.cli, &market.bidders[0], market.network.account("operator.test")?);
        let as_operator = |command| run_as(cli, &market.network, "operator.test", command)?.ok();
        let agents = || -> Result<_> {
            Ok(serde_json::from_str::<Value>(&as_operator("market identity show -o json")?)?["agents"].take())
        };

        cli.run("market vouch add missing.test")?.expect_error("check the spelling")?;
        cli.run("market vouch add tenant1.test")?.expect_error("your own account")?;
        assert_eq!(cli.output("market vouch add @Operator.test")?.trim(), "tenant1.test vouches for operator.test");
        assert_eq!(
            cli.json("market vouch list")?,
            json!([{"did": operator.did, "handle": "operator.test", "confirmed": false}])
        );
        as_operator("market vouch add tenant1.test")?;
        assert_eq!(cli.json("market vouch list")?[0]["confirmed"], true);

        as_operator("market identity associate bidder1.test")?;
        assert_eq!(agents()?[0]["confirmed"], false);
        // A running bidder would keep its old identity document in its cache for five minutes.
        bidder.stop()?;
        run_as(cli, &market.network, "bidder1.test", "market identity agent-of add operator.test")?.ok()?;
        bidder.start()?;
        assert_eq!(agents()?, json!([{"did": bidder.account.did, "handle": "bidder1.test", "confirmed": true}]));

        request_node(&market)?;
        // The bidder publishes a receipt when it has agreed to the rental.
        wait_for_record::<Receipt>(&bidder.account)?;
        cli.output("cluster delete rented")?;

        as_operator("market identity dissociate bidder1.test")?;
        assert_eq!(agents()?, json!([]));
        cli.output("market vouch remove operator.test")?;
        assert!(cli.output("market vouch list")?.starts_with("no vouches"));
        market.teardown()
    }

    #[test]
    fn naming_an_operator_on_the_reference_pds_needs_an_emailed_code() -> Result<()> {
        let (cli, network) = (Cli::new(Artifacts::from_environment()?)?, Network::reference(1)?);
        let (agent, command) = (network.account("bidder1.test")?, "market identity agent-of add tenant1.test");
        run_as(&cli, &network, "tenant1.test", "market identity associate bidder1.test")?.ok()?;
        run_as(&cli, &network, &agent.handle, command)?.expect_error("--email-token CODE")?;
        let code = network.reference.as_ref().context("no reference PDS")?.emailed_code()?;
        run_as(&cli, &network, &agent.handle, &format!("{command} --email-token {code}"))?.ok()?;
        let shown = run_as(&cli, &network, &agent.handle, "market identity show")?.ok()?;
        ensure!(shown.lines().any(|line| line.starts_with("tenant1.test") && line.ends_with("yes")), "{shown}");
        Ok(())
    }
}
