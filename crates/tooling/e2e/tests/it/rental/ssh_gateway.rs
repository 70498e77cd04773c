//! Tests the SSH gateway with OpenSSH's client, and the management of its keys.
//!
//! The SSH gateway rents a VM for each session, in the name of the account that logs in. Users sign in to the web
//! gateway once, and register their public keys there.

mod extended;
mod transfers;

use crate::applications::{patch, wait_for_phase};
use anyhow::{Context, Result, ensure};
use atproto::http::{Request, origin};
use e2e::gateway::{Credential, PASSWORD, User, outcome, output, send, string};
use e2e::market::{Launch, Market, MarketOptions};
use e2e::rental::{DEV_TENANT_HANDLE, RentalEnv};
use e2e::{CommandOutput, WAIT_TIMEOUT, until};
use http::{Method, header};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const KEY_COLLECTION: &str = "com.publicdomainrelay.temp.badgeBlueKeys";
const NAMED_SESSION: &str = "-i key -o SetEnv=LC_SESSION=work";

/// OpenSSH's client, with the key files `key` and `other-key` in its directory.
struct Ssh {
    directory: PathBuf,
    port: String,
    timeout: Duration,
}

impl Ssh {
    /// `endpoint` is the `ssh` field of `getSession` or `dev status`.
    fn new(directory: PathBuf, endpoint: &Value, timeout: Duration) -> Result<Self> {
        for name in ["key", "other-key"] {
            let arguments = ["-q", "-t", "ed25519", "-N", "", "-C", "laptop", "-f", name];
            ensure!(Command::new("ssh-keygen").args(arguments).current_dir(&directory).status()?.success());
        }
        let ssh = Self { directory, port: endpoint["port"].to_string(), timeout };
        ssh.trust(&string(&endpoint["hostKey"])?)?;
        Ok(ssh)
    }

    fn trust(&self, host_key: &str) -> Result<()> {
        Ok(fs::write(self.directory.join("known_hosts"), format!("[127.0.0.1]:{} {host_key}\n", self.port))?)
    }

    fn public_key(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.directory.join(format!("{name}.pub")))?.trim().to_owned())
    }

    /// Returns the command for `ssh`, `scp` or `sftp`. `flags` are separated by spaces.
    fn command(&self, program: &str, flags: &str) -> Command {
        let options = format!(
            "Port={} BatchMode=yes IdentitiesOnly=yes IdentityAgent=none StrictHostKeyChecking=yes \
             UserKnownHostsFile=known_hosts GlobalKnownHostsFile=/dev/null",
            self.port
        );
        let mut client = Command::new("timeout");
        client.args([&self.timeout.as_secs().to_string(), program, "-F", "/dev/null"]);
        client.args(options.split(' ').flat_map(|option| ["-o", option])).args(flags.split(' '));
        client.current_dir(&self.directory).stdout(Stdio::piped()).stderr(Stdio::piped());
        client
    }

    fn spawn(&self, flags: &str, user: &str, command: &str, input: Stdio) -> Result<Child> {
        Ok(self.command("ssh", flags).args([&format!("{user}@127.0.0.1"), command]).stdin(input).spawn()?)
    }

    fn run(&self, flags: &str, user: &str, command: &str) -> Result<CommandOutput> {
        finish(self.spawn(flags, user, command, Stdio::null())?)
    }

    /// Checks that a session exits with `code`, and that its standard error contains `expected`.
    fn expect_failure(&self, flags: &str, user: &str, code: i32, expected: &str) -> Result<()> {
        let result = self.run(flags, user, "true")?;
        ensure!(result.status.code() == Some(code), "{}: {}", result.status, result.errors);
        result.expect_error(expected).map(drop)
    }
}

fn finish(ssh: Child) -> Result<CommandOutput> {
    let result = ssh.wait_with_output()?;
    let [output, errors] = [result.stdout, result.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ok(CommandOutput { line: "ssh".into(), status: result.status, output, errors })
}

/// The SshGateway reports its address, and its edits apply to the next session.
fn check_root_object(market: &Market, ssh: &Ssh) -> Result<()> {
    const OBJECT: &str = "sshgateway/ssh";
    let (root, user) = (market.gateway.env.root_kubectl(), market.tenant.handle.as_str());
    let address = wait_for_phase(&root, OBJECT, "Running")?["status"]["addresses"]["ssh"].take();
    assert_eq!(address, format!("127.0.0.1:{}", ssh.port));
    for (spec, phase, message) in [
        (json!({"suspend": true}), "Suspended", "the operator has suspended renting over SSH"),
        (json!({"disabledLinks": ["ssh-to-gateway"]}), "Degraded", "no ComponentLink allows ssh to call gateway"),
    ] {
        patch(&root, OBJECT, spec)?;
        wait_for_phase(&root, OBJECT, phase)?;
        ssh.run("-i key", user, "true")?.expect_error(message)?;
    }
    patch(&root, OBJECT, json!({"suspend": false, "disabledLinks": []}))?;
    wait_for_phase(&root, OBJECT, "Running").map(drop)
}

/// Checks that only the owner's own session and origin can change the key `rkey`.
fn check_key_routes(market: &Market, rkey: &str) -> Result<()> {
    let gateway = &market.gateway;
    let Credential::Cookie(cookie) = &market.session else { anyhow::bail!("a sign-in returns a cookie") };
    let key_url = gateway.url.join(&format!("/keys/{rkey}"))?;
    let add = Request::post(gateway.url.join("/keys")?, "application/json", r#"{"publicKey": "ssh-ed25519 AAAA"}"#);
    let delete = Request::new(Method::DELETE, key_url.clone());
    for request in [add.clone(), delete.clone()] {
        assert_eq!(outcome(&send(request.clone())?), "401 Unauthorized");
        let request = request.header(header::COOKIE, cookie);
        assert_eq!(outcome(&send(request.clone())?), "403 Forbidden");
        assert_eq!(outcome(&send(request.clone().header(header::ORIGIN, "https://other.test"))?), "403 Forbidden");
        assert_eq!(outcome(&send(request.header(header::HOST, "other.test"))?), "421 InvalidHost");
    }
    assert_eq!(outcome(&send(gateway.authenticate(add, &market.session, ""))?), "400 InvalidRequest");
    assert_eq!(outcome(&gateway.get(&market.session, key_url.as_str())?), "405 MethodNotAllowed");
    market.network.account("other.test")?;
    let other = market.sign_in("other.test")?;
    assert_eq!(output(&gateway.get(&other, "/keys")?)?, json!({"keys": []}));
    assert_eq!(outcome(&send(gateway.authenticate(delete, &other, ""))?), "404 NotFound");
    assert_eq!(output(&gateway.get(&market.session, "/keys")?)?["keys"][0]["rkey"], rkey);
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn openssh_runs_a_command_copies_files_and_forwards_ports() -> Result<()> {
        let env = RentalEnv::start(&["--ssh-vm-memory=512Mi"])?;
        let (cli, user) = (env.cli(), DEV_TENANT_HANDLE);
        let endpoint = cli.json("dev status")?["ssh"].take();
        let ssh = Ssh::new(cli.home().into(), &endpoint, e2e::rental::timeout())?;
        ensure!(cli.output("dev env")?.contains(&format!("SOCIALWEB_DEV_SSH='127.0.0.1:{}'", ssh.port)));
        cli.output("ssh-key add key.pub")?;

        ssh.expect_failure("-i other-key", user, 255, "Permission denied (publickey)")?;
        ssh.trust(&ssh.public_key("other-key")?)?;
        ssh.expect_failure("-i key", user, 255, "Host key verification failed")?;
        ssh.trust(&string(&endpoint["hostKey"])?)?;
        // The command that `dev up` prints trusts the host key. This user name fails only after that check.
        let status = cli.output("dev status")?;
        let printed =
            status.lines().find_map(|line| line.strip_prefix("ssh:")).context("`dev status` shows no command")?;
        let printed =
            printed.replacen("ssh ", "ssh -F /dev/null -o BatchMode=yes -o PubkeyAuthentication=no -l root ", 1);
        let errors =
            String::from_utf8(Command::new("sh").args(["-c", &printed]).stdin(Stdio::null()).output()?.stderr)?;
        ensure!(errors.contains("the user name is not an account"), "{errors}");
        ensure!(env.tenant.records("com.publicdomainrelay.temp.market.rfp")?.is_empty());

        // The input is larger than the SSH windows, and all of it arrives while the VM boots.
        let input: String = (0..500_000).map(|line| format!("{line:07}\n")).collect();
        fs::write(cli.home().join("input"), &input)?;
        let stdin = fs::File::open(cli.home().join("input"))?.into();
        let result = finish(ssh.spawn(NAMED_SESSION, user, "cat; echo warning >&2; exit 7", stdin)?)?;
        ensure!(result.status.code() == Some(7), "{}: {}", result.status, result.errors);
        ensure!(result.output == input, "{} of {} bytes returned", result.output.len(), input.len());
        ensure!(
            result.errors.contains("Waiting for bids") && result.errors.ends_with("warning\n"),
            "{}",
            result.errors
        );
        transfers::check(&ssh)?;
        ensure!(env.machines()?.len() == 1);
        env.release("ssh-work")?;
        env.teardown()
    }

    #[test]
    fn keys_are_managed_in_the_console_and_work_until_a_sign_out_everywhere() -> Result<()> {
        let gateway = Launch::with_flags(&["--ssh-listen=127.0.0.1:0", "--market-bid-window=1s"]);
        let market = Market::with_options(MarketOptions { gateway, ..MarketOptions::new(0) })?;
        let (gateway, cli, user) = (&market.gateway, &market.cli, market.tenant.handle.as_str());
        let endpoint = gateway.call(&market.session, "getSession", &json!({}))?["ssh"].take();
        let ssh = Ssh::new(cli.home().into(), &endpoint, WAIT_TIMEOUT)?;

        // The scenario adds both keys, and deletes the second.
        let input = json!({
            "origin": origin(&gateway.url), "pds": "local", "handle": user, "password": PASSWORD,
            "screenshots": format!("{}/console/ssh-keys", env!("CARGO_TARGET_TMPDIR")),
            "publicKeys": [ssh.public_key("key")?, ssh.public_key("other-key")?],
            "fingerprint": endpoint["fingerprint"],
        });
        e2e::interop::run_script("console/ssh-keys.ts", &input)?;
        let key_id = ssh.public_key("key")?.replace(" laptop", "");
        let [record] = &market.tenant.records(KEY_COLLECTION)?[..] else { anyhow::bail!("expected one key record") };
        let fields = ["keyId", "challenge", "service", "name"].map(|field| &record["value"][field]);
        assert_eq!(json!(fields), json!([key_id, market.tenant.did, "requester_associate", "laptop"]));
        ssh.expect_failure("-i other-key", user, 255, "Permission denied (publickey)")?;

        check_root_object(&market, &ssh)?;

        cli.run("ssh-key add other-key")?.expect_error("this is a private key")?;
        cli.output("ssh-key add other-key.pub --name desktop")?;
        cli.output("ssh-key remove desktop")?;
        cli.run("ssh-key remove desktop")?.expect_error("there is no SSH key")?;
        let keys = cli.json("ssh-key list")?;
        assert_eq!((&keys[0]["keyId"], &keys[1]), (&json!(key_id), &Value::Null));
        check_key_routes(&market, &string(&keys[0]["rkey"])?)?;

        ssh.expect_failure("-i key", "unknown.test", 1, "unknown.test was not found")?;
        market.network.account("new.test")?;
        ssh.expect_failure("-i key", "new.test", 1, &format!("sign in at {}", origin(&gateway.url)))?;

        // With its tokens, the account gets as far as the auction, which fails because this market has no bidder.
        gateway.call(&market.session, "deleteOtherSessions", &json!({}))?;
        gateway.call(&market.session, "deleteSession", &json!({}))?;
        gateway.env.crash();
        gateway.env.start()?;
        ssh.expect_failure("-i key", user, 1, "Check that a bidder is online, or request a smaller VM")?;

        let did = market.tenant.did.as_str();
        gateway.env.run(&["admin", "account", "suspend", did])?;
        ssh.expect_failure("-i key", user, 1, "this account is suspended")?;
        gateway.env.run(&["admin", "account", "resume", did])?;
        gateway.call(&market.sign_in(user)?, "revokeIdentity", &json!({}))?;
        ssh.expect_failure("-i key", user, 1, "credentials were revoked")?;
        // The gateway deletes the MarketIdentity when it revokes the tokens. It keeps them until the failed rental's
        // records are deleted, and the repeated call saves waiting for its next sweep.
        let (root, tokens) = (gateway.env.root_kubectl(), User::create(&market.network.local, user)?.tokens());
        until("the revocation of the tokens", WAIT_TIMEOUT, || {
            gateway.call(&tokens, "revokeIdentity", &json!({}))?;
            Ok(root.names(&["marketidentities"])?.is_empty())
        })?;

        let report = gateway.call(&market.sign_in(user)?, "revokeAllAccess", &json!({}))?;
        assert_eq!(report["revoked"][0]["kind"], "SshKey", "{report}");
        let records = market.tenant.records(KEY_COLLECTION)?;
        ensure!(records.iter().all(|record| record["value"]["keyId"] != key_id), "the key remains: {records:?}");
        market.teardown()
    }
}
