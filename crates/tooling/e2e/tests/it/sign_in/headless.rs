//! Sign-ins from a browser that cannot reach the host of the bidder or the command.

use super::*;
use atproto::http::Request;
use atproto::oauth::schedule::ClientKind;
use atproto::{HttpClient, Url};
use e2e::market::{Bidder, Launch, LinkRelay};
use ingress_relay::{Server, ServerOptions, TlsFiles};
use std::net::SocketAddr;

const PROMPT_END: &str = "Waiting for the sign-in";

/// A network whose PDS trusts an ingress relay with HTTPS, and refreshes only the sessions of confidential clients.
struct RelayedNetwork {
    network: Network,
    relay: Server,
    directory: tempfile::TempDir,
}

impl RelayedNetwork {
    fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let identity = rcgen::generate_simple_self_signed(["relay.localhost".into(), "*.relay.localhost".into()])?;
        let (certificate, key) = (directory.path().join("relay.pem"), directory.path().join("relay.key"));
        fs::write(&certificate, identity.cert.pem())?;
        fs::write(&key, identity.signing_key.serialize_pem())?;
        // The relay's URL contains its port.
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, test_support::reserve_ports(1)));
        let mut options = ServerOptions::new(address);
        options.url = Some(format!("https://relay.localhost:{}", address.port()).parse()?);
        options.tls = Some(TlsFiles { certificate, key });
        let relay = block_on(Server::start(options))?;
        let root = identity.cert.der().clone();
        let network = Network::local_with(Ipv4Addr::LOCALHOST, |options| options.http.extra_roots.push(root))?;
        network.local.set_session_lifetimes(NO_REFRESH, Lifetimes::reference(ClientKind::Confidential));
        block_on(network.local.ensure_account(TENANT_HANDLE, PASSWORD))?;
        Ok(Self { network, relay, directory })
    }

    fn ca_file(&self) -> String {
        self.directory.path().join("relay.pem").display().to_string()
    }

    /// Opens a link of the relay, and signs in.
    fn sign_in(&self, link: &Url) -> Result<()> {
        let get = |url: Url| block_on(self.network.http.send(Request::get(url)));
        assert_eq!(get(link.join("/sign-in")?)?.status, 403, "the link's secret is required");
        let authorization_url = redirect(&self.network.http, link)?;
        let response = get(block_on(self.network.approve(HANDLE, &authorization_url))?)?;
        ensure!(response.status == 200, "{:?}", response.body);
        Ok(())
    }
}

fn redirect(http: &HttpClient, url: &Url) -> Result<Url> {
    let response = block_on(http.send(Request::get(url.clone())))?;
    Ok(response.header("location").with_context(|| format!("no redirect: {:?}", response.body))?.parse()?)
}

/// Returns the link that a prompt shows on a line of its own.
fn link_in(prompt: &str) -> Result<Url> {
    prompt.lines().find_map(|line| line.strip_prefix("    ")?.parse().ok()).context("the prompt has no link")
}

#[test]
fn a_command_signs_in_by_a_pasted_address_or_through_a_relay() -> Result<()> {
    let (cli, relayed) = (Cli::new(Artifacts::from_environment()?)?, RelayedNetwork::start()?);
    let (account, flags) = (relayed.network.account(HANDLE)?, account_flags(&relayed.network));
    let command = |line: &str| {
        let mut command = cli.command(&format!("{line} {flags}"));
        command.env("SSL_CERT_FILE", relayed.ca_file());
        e2e::Streaming::start(&mut command)
    };
    let finish = |command: e2e::Streaming| {
        let (status, text) = command.wait(WAIT_TIMEOUT)?;
        ensure!(status.success(), "{text}");
        Ok(text)
    };
    let vouch = format!("market vouch add {TENANT_HANDLE}");
    cli.run(&format!("{vouch} {flags}"))?.expect_error("or a sign-in with `market sign-in")?;
    cli.run(&format!("market sign-in --ingress-relay http://localhost:1 {flags}"))?.expect_error("https")?;

    let mut sign_in = command("market sign-in")?;
    let authorization_url = link_in(&sign_in.wait_for_output(PROMPT_END, WAIT_TIMEOUT)?)?;
    sign_in.write_stdin(&format!("typo\n{}\n", block_on(relayed.network.approve(HANDLE, &authorization_url))?))?;
    ensure!(finish(sign_in)?.contains("Paste the whole address"));
    finish(command(&vouch)?)?;
    assert_eq!(account.records(VOUCH)?.len(), 1);

    let sign_in = command(&format!("market sign-in --ingress-relay {}", relayed.relay.url()))?;
    relayed.sign_in(&link_in(&sign_in.wait_for_output(PROMPT_END, WAIT_TIMEOUT)?)?)?;
    finish(sign_in)?;
    // The PDS fetches the client's metadata for a refresh, although the command that signed in has exited.
    let directory = fs::read_dir(cli.state().join("requester/sessions"))?.next().context("no session is stored")??;
    let file = directory.path().join("oauth.json");
    let mut session: Value = serde_json::from_slice(&fs::read(&file)?)?;
    session["refresh_at"] = 0.into();
    fs::write(&file, session.to_string())?;
    let remove = format!("market vouch remove {TENANT_HANDLE}");
    for concurrent in [command(&remove)?, command(&remove)?] {
        finish(concurrent)?;
    }
    assert_eq!(account.records(VOUCH)?.len(), 0);

    ensure!(finish(command("market sign-out")?)?.contains("signed out of"));
    ensure!(finish(command("market sign-out")?)?.contains("no session of"));
    cli.run(&format!("{vouch} {flags}"))?.expect_error("or a sign-in with `market sign-in").map(drop)
}

mod long {
    use super::*;

    #[test]
    fn a_bidder_with_a_public_url_is_a_confidential_client_and_announces_its_end() -> Result<()> {
        let (artifacts, relayed) = (Artifacts::from_environment()?, RelayedNetwork::start()?);
        let link_relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
        let mut launch =
            Launch::with_flags(&["--no-prepare", "--account", HANDLE]).with_defaults(&relayed.network.flags());
        launch
            .flags
            .extend([format!("--link-relay={}", link_relay.url), format!("--ingress-relay={}", relayed.relay.url())]);
        launch.launcher = vec!["env".into(), format!("SSL_CERT_FILE={}", relayed.ca_file())];
        let bidder = Bidder::new(&artifacts, relayed.network.account(HANDLE)?, &launch)?;
        let cli = Cli::new(artifacts)?;
        let sign_in = || {
            let command = cli.stream(&format!("bidder sign-in --state-dir {}", bidder.state().display()))?;
            let link = link_in(&command.wait_for_output(PROMPT_END, WAIT_TIMEOUT)?)?;
            until("the public page", WAIT_TIMEOUT, || Ok(redirect(&relayed.network.http, &link).is_ok()))?;
            relayed.sign_in(&link)?;
            let (status, text) = command.wait(WAIT_TIMEOUT)?;
            ensure!(status.success() && text.contains("sign-in:    until"), "{text}");
            let status = bidder.status()?;
            ensure!(days_until(&status["signInExpiresAt"])? == 731 && status["message"] == "", "{status}");
            Ok(())
        };
        bidder.start_until("run `bidder sign-in`")?;
        bidder.run(&format!("bidder vouch {TENANT_HANDLE}"))?.expect_error("run `bidder sign-in` first")?;
        sign_in()?;
        bidder.run(&format!("bidder vouch {TENANT_HANDLE}"))?.ok()?;
        assert_eq!(bidder.account.records(VOUCH)?.len(), 1);
        bidder.run("bidder vouch unknown.test")?.expect_error("unknown.test")?;
        bidder.run(&format!("bidder vouch {TENANT_HANDLE} --remove"))?.ok()?;
        assert_eq!(bidder.account.records(VOUCH)?.len(), 0);

        bidder.stop()?;
        backdate_sign_in(&bidder.state(), "market/sessions/", 710)?;
        bidder.start_until("the sign-in ends at")?;
        assert_eq!(bidder.status()?["phase"], "Ready");
        sign_in()?;
        bidder.teardown()?;
        link_relay.teardown()
    }
}
