//! Follows the tutorial of a public server on a simulated internet.
//!
//! The hub has the DNS server, the certificate authority, the reference PDS, the bucket and the user's computer.
//! The server has one
//! address and admits only TCP 80 and 443. The bidder's host admits no connection.

use super::{check_output, code_blocks};
use anyhow::{Context, Result, ensure};
use e2e::hosts::{HUB_IP, Host, Hub, with_hub};
use e2e::interop::{ReferenceNetwork, run_script};
use e2e::service::ServiceHost;
use e2e::stores::Certificates;
use e2e::{Artifacts, IMAGE, Named, Pebble, PebbleOptions, S3Server, Streaming, WAIT_TIMEOUT, until};
use serde_json::json;
use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const PAGE: &str = include_str!("../../../../../../docs/tutorials/public-server.md");
/// The reference PDS refuses OAuth clients below `example.com` and `.test`.
const DOMAIN: &str = "k8s.example.internal";
const PDS_HOST: &str = "pds.atproto.internal";
const OWN_DOMAIN: &str = "shop.example.org";
const GATEWAY_STATE: &str = "/var/lib/socialweb-computer/gateway";
const CONFIG_DIRECTORY: &str = "/etc/socialweb-computer";
const RENTING_SECTION: &str = "Optional: run the nodes on another machine";
const RESTORE_SECTION: &str = "If the server is lost";
const USER: &str = "account1.test";
const BIDDER: &str = "bidder1.test";
/// Longer than the `--timeout` of the tutorial's commands.
const STEP_TIMEOUT: Duration = Duration::from_secs(240);

/// The servers that the tutorial takes for granted.
struct Internet {
    dns: Named,
    pebble: Pebble,
    atproto: ReferenceNetwork,
    s3: S3Server,
}

impl Internet {
    fn start(hub: &Hub, directory: &Path) -> Result<Self> {
        let dns = hub.start_dns(&["internal", "test", "example.org"])?;
        let pebble = Pebble::start(&dns, &PebbleOptions { ip: Some(HUB_IP.into()), ..PebbleOptions::default() })?;
        let pds_tls = Certificates::generate_for_names(directory, &[PDS_HOST.to_owned()])?;
        // The PDS's CA takes the place of the ACME directory's. They have one name, and OpenSSL would try only one.
        let roots = fs::read_to_string(pebble.roots_file())?
            .replace(&fs::read_to_string(pebble.ca_file())?, &fs::read_to_string(&pds_tls.ca)?);
        fs::write(directory.join("roots.pem"), &roots)?;
        hub.trust(&directory.join("roots.pem"))?;
        trust_in_browser(directory, &roots)?;
        dns.set(PDS_HOST, "A", &[&HUB_IP.to_string()])?;
        let atproto = ReferenceNetwork::start_public(&[USER, BIDDER], HUB_IP, PDS_HOST, &pds_tls)?;
        for account in &atproto.accounts {
            dns.set(&format!("_atproto.{}", account.handle), "TXT", &[&format!("did={}", account.did)])?;
        }
        Ok(Self { dns, pebble, atproto, s3: S3Server::start_on(HUB_IP)? })
    }

    fn point_domain_at(&self, server: &Host) -> Result<()> {
        for name in [DOMAIN.to_owned(), format!("*.{DOMAIN}")] {
            self.dns.set(&name, "A", &[&server.ip.to_string()])?;
        }
        Ok(())
    }

    /// Fills in the reader's bucket, and moves the paths of a step into the directory that stands for the server's `/`.
    fn adapt(&self, step: &Step, installation: &ServiceHost) -> Step {
        step.replace("BUCKET", S3Server::BUCKET)
            .replace("https://s3.example.com", &self.s3.endpoint())
            .replace("KEY_ID", S3Server::ACCESS_KEY_ID)
            .replace("SECRET_KEY", S3Server::SECRET_ACCESS_KEY)
            .replace(CONFIG_DIRECTORY, &installation.path(CONFIG_DIRECTORY).to_string_lossy())
            .replace(GATEWAY_STATE, &installation.state("gateway").to_string_lossy())
    }

    /// The flags of `service install gateway` that replace the public services and the downloads.
    fn gateway_flags(&self, installation: &ServiceHost) -> Result<String> {
        let artifacts = Artifacts::from_environment()?;
        Ok(format!(
            "{} --cache={} --agent={} --acme-directory={} --acme-ca-file={} {} {}",
            root_flag(installation),
            crate::service::shared_cache()?.display(),
            artifacts.agent.display(),
            self.pebble.directory_url(),
            self.pebble.ca_file().display(),
            self.atproto_flags(),
            self.link_flag(),
        ))
    }

    /// The flags that replace the public PLC directory, and allow the private addresses of this network.
    fn atproto_flags(&self) -> String {
        format!("--plc-url={} --atproto-allow-network=192.168.0.0/16", self.atproto.plc_url)
    }

    /// Link relays are not verified with the system's CAs.
    fn link_flag(&self) -> String {
        format!("--link-relay-ca={}", self.pebble.roots_file().display())
    }
}

fn root_flag(installation: &ServiceHost) -> String {
    format!("--root={}", installation.path("/").display())
}

fn finish(process: Streaming) -> Result<String> {
    let (status, output) = process.wait(STEP_TIMEOUT)?;
    ensure!(status.success(), "the command failed ({status}):\n{output}");
    Ok(output)
}

/// Adds PEM certificates to the NSS database in `home`, where Chromium finds them.
fn trust_in_browser(home: &Path, roots: &str) -> Result<()> {
    let database = home.join(".pki/nssdb");
    fs::create_dir_all(&database)?;
    let certutil = |arguments: &[&str], input: &str| {
        let mut process = Streaming::start(Command::new("certutil").arg("-d").arg(&database).args(arguments))?;
        process.write_stdin(input)?;
        finish(process)
    };
    certutil(&["-N", "--empty-password"], "")?;
    for (index, root) in roots.trim().split_inclusive("-----END CERTIFICATE-----").enumerate() {
        certutil(&["-A", "-a", "-t", "C,,", "-n", &format!("root {index}")], &format!("{}\n", root.trim()))?;
    }
    Ok(())
}

/// One `sh` block, with the text up to the next one.
struct Step(String);

impl Step {
    fn of(script: &str) -> Self {
        Self(format!("```sh\n{script}\n```\n"))
    }

    fn replace(&self, placeholder: &str, value: &str) -> Self {
        Self(self.0.replace(placeholder, value))
    }

    fn script(&self) -> &str {
        code_blocks(&self.0, "sh").next().unwrap_or_default().trim_end()
    }

    /// Adds flags to the last command.
    fn with_flags(&self, flags: &str) -> Self {
        Self(self.0.replacen(self.script(), &format!("{} {flags}", self.script()), 1))
    }
}

/// Takes the tutorial's steps in order.
struct Reader {
    steps: VecDeque<Step>,
    home: PathBuf,
    /// The `export` commands so far, because each step has its own shell.
    exports: String,
    started: Instant,
}

impl Reader {
    /// The reader leaves out the section with the heading `skipped`.
    fn new(home: &Path, program: &Path, kubectl: &Path, skipped: &str) -> Result<Self> {
        fs::create_dir(home.join("bin"))?;
        symlink(program, home.join("bin/socialweb-computer"))?;
        symlink(kubectl, home.join("bin/kubectl"))?;
        let sections: Vec<&str> = PAGE.split("\n## ").filter(|section| !section.starts_with(skipped)).collect();
        let page = sections
            .join("\n## ")
            .replace("k8s.example.com", DOMAIN)
            .replace("you.example.com", USER)
            .replace("host.example.com", BIDDER)
            .replace("busybox:1.37", IMAGE)
            .replace("sudo ", "");
        let steps = page.split("```sh\n").skip(1).map(|text| Step(format!("```sh\n{text}"))).collect();
        Ok(Self { steps, home: home.to_owned(), exports: String::new(), started: Instant::now() })
    }

    /// Returns the next step, whose script must contain `command`.
    fn next(&mut self, command: &str) -> Result<Step> {
        let step = self.steps.pop_front().with_context(|| format!("the tutorial ends before `{command}`"))?;
        ensure!(step.script().contains(command), "expected `{command}` in the next step:\n{}", step.script());
        eprintln!("after {:.0?}: {command}", self.started.elapsed());
        self.exports.extend(step.script().split_inclusive('\n').filter(|line| line.starts_with("export ")));
        Ok(step)
    }

    /// Starts a step with the `launcher` of a host, or without one on the user's computer.
    fn start(&self, step: &Step, launcher: &[String]) -> Result<Streaming> {
        let path = format!("{}:{}", self.home.join("bin").display(), std::env::var("PATH")?);
        let mut shell = Command::new("env");
        shell.args(launcher).args(["bash", "-euo", "pipefail", "-c"]);
        shell.arg(format!("exec 2>&1\n{}{}", self.exports, step.script())).current_dir(&self.home);
        Streaming::start(shell.env_clear().env("PATH", path).env("HOME", &self.home).env("KUBECONFIG", "/dev/null"))
    }

    /// Runs a step, and checks and returns its output.
    fn run(&self, step: &Step, launcher: &[String]) -> Result<String> {
        let output = finish(self.start(step, launcher)?).with_context(|| step.script().to_owned())?;
        check_output(&step.0, &output)?;
        Ok(output)
    }

    /// Like [`Self::run`], and pastes a line when the command asks for it.
    fn run_and_paste(&self, step: &Step, launcher: &[String], line: &str) -> Result<()> {
        let mut process = self.start(step, launcher)?;
        process.write_stdin(&format!("{line}\n"))?;
        check_output(&step.0, &finish(process).with_context(|| step.script().to_owned())?)
    }

    /// Runs the next step on the user's computer.
    fn run_next(&mut self, command: &str) -> Result<String> {
        let step = self.next(command)?;
        self.run(&step, &[])
    }

    /// Repeats a step until it prints the documented output, as a reader would.
    fn repeat(&self, step: &Step, launcher: &[String]) -> Result<String> {
        until(step.script(), WAIT_TIMEOUT, || Ok(self.run(step, launcher).is_ok())).unwrap_or_default();
        self.run(step, launcher)
    }
}

/// Runs a browser script that opens `link` and signs in as `handle`, or else with the operator's link.
fn approve_in_browser(
    reader: &Reader,
    script: &str,
    link: &str,
    handle: &str,
    operator_link: Option<&str>,
) -> Result<()> {
    let link: atproto::Url = link.parse()?;
    let input = json!({
        "origin": format!("https://{DOMAIN}"),
        "verificationUrl": link,
        "link": operator_link,
        "pds": "reference",
        "handle": handle,
        "password": ReferenceNetwork::PASSWORD,
        "hosts": [DOMAIN, PDS_HOST, link.domain()],
        "home": reader.home,
        "screenshots": format!("{}/console/public-server", env!("CARGO_TARGET_TMPDIR")),
    });
    run_script(script, &input).map(drop)
}

/// The steps on the server that the reader may have to repeat.
struct ServerSteps {
    credentials: Step,
    install: Step,
    doctor: Step,
}

/// Follows the steps up to a passing `doctor`. Also returns the recovery secret.
fn install_gateway(
    reader: &mut Reader,
    internet: &Internet,
    installation: &ServiceHost,
    server: &Host,
    flags: &str,
) -> Result<(ServerSteps, String)> {
    let on_server = server.launcher();
    internet.point_domain_at(server)?;
    let credentials = reader.next("s3-credentials")?;
    reader.run(&internet.adapt(&credentials, installation), &on_server)?;
    let install = reader.next("service install gateway")?;
    let image = Artifacts::from_environment()?.image;
    let flags = format!("{} --image={} {flags}", internet.gateway_flags(installation)?, image.display());
    let step = internet.adapt(&install, installation).with_flags(&flags);
    // The command asks for the secret only on a terminal.
    let script = reader.home.join("install.sh");
    fs::write(&script, step.script())?;
    let on_terminal = Step::of(&format!("script --quiet --return -c 'bash {}' /dev/null", script.display()));
    let mut process = reader.start(&on_terminal, &on_server)?;
    let secret_start = "AGE-SECRET-KEY-1";
    let secret = format!("{secret_start}{}", process.wait_for_rest_of_line(secret_start, STEP_TIMEOUT)?.trim());
    process.wait_for_output("Recovery secret:", WAIT_TIMEOUT)?;
    process.write_stdin(&format!("{secret}\n"))?;
    check_output(&step.0, &finish(process)?)?;
    let doctor = reader.next("doctor")?;
    reader.repeat(&doctor.with_flags(&root_flag(installation)), &on_server)?;
    Ok((ServerSteps { credentials, install, doctor }, secret))
}

/// Follows the section on the reader's own domain, and returns its last step.
fn use_own_domain(reader: &mut Reader, internet: &Internet, server: &Host) -> Result<Step> {
    internet.dns.set(OWN_DOMAIN, "A", &[&server.ip.to_string()])?;
    reader.run_next("kubectl create ingress")?;
    let pending = reader.next("cluster get")?;
    let cluster = reader.repeat(&pending, &[])?;
    let value = cluster.split_once("with the value ").and_then(|(_, rest)| rest.split(')').next());
    let record = format!("\"{}\"", value.context("`cluster get` shows no TXT record")?);
    internet.dns.set(&format!("_socialweb-challenge.{OWN_DOMAIN}"), "TXT", &[&record])?;
    let verified = reader.next("cluster get")?;
    reader.repeat(&verified, &[])?;
    let visit = reader.next("curl")?;
    reader.run(&visit, &[])?;
    Ok(visit)
}

/// Runs `console` on the server, and logs the user's computer in as the operator.
fn sign_in_as_operator(reader: &mut Reader, installation: &ServiceHost, server: &Host) -> Result<()> {
    let console = reader.next("console")?.with_flags(&root_flag(installation));
    let printed = reader.run(&console, &server.launcher())?;
    ensure!(!printed.contains("ssh"), "{printed}");
    log_in(reader, Some(printed.lines().next().context("the command printed no link")?))
}

/// Runs `login`, and approves it in Chromium.
fn log_in(reader: &mut Reader, operator_link: Option<&str>) -> Result<()> {
    let step = reader.next("login")?;
    let login = reader.start(&step, &[])?;
    // A `logout` in the same step prints the origin too, without a slash.
    let root_url = format!("https://{DOMAIN}/");
    let path = login.wait_for_rest_of_line(&root_url, WAIT_TIMEOUT)?;
    approve_in_browser(reader, "console/approve-login.ts", &format!("{root_url}{path}"), USER, operator_link)?;
    check_output(&step.0, &finish(login)?)
}

/// Installs the bidder in the network of `launcher`, signs it in, and answers its questions.
fn add_bidder(
    reader: &mut Reader,
    internet: &Internet,
    token: &str,
    host: &ServiceHost,
    launcher: &[String],
) -> Result<()> {
    let step = reader.next("service install bidder")?.with_flags(&format!(
        "--root={} --cache={} --agent={} {} {}",
        host.path("/").display(),
        crate::service::shared_cache()?.display(),
        Artifacts::from_environment()?.agent.display(),
        internet.atproto_flags(),
        internet.link_flag(),
    ));
    let mut install = reader.start(&step, launcher)?;
    install.write_stdin(&format!("{token}\n"))?;
    let link_start = "https://did-key-";
    let link_end = install.wait_for_rest_of_line(link_start, STEP_TIMEOUT)?;
    approve_in_browser(reader, "console/approve-bidder.ts", &format!("{link_start}{link_end}"), BIDDER, None)?;
    install.write_stdin(&format!("none\n{USER}\n\n"))?;
    check_output(&step.0, &finish(install)?)
}

mod long {
    use super::*;

    #[test]
    fn one_command_serves_a_rented_nodes_page_with_trusted_certificates() -> Result<()> {
        with_hub(|hub| {
            let (artifacts, home) = (Artifacts::from_environment()?, tempfile::tempdir()?);
            let internet = Internet::start(hub, home.path())?;
            let (server, bidder_host) = (hub.add_public_host(1, &[80, 443])?, hub.add_host(2)?);
            let on_server = server.launcher();
            let installation = ServiceHost::staged(artifacts.clone())?;
            let root_flag = root_flag(&installation);
            let mut reader = Reader::new(home.path(), installation.program(), &artifacts.kubectl, RESTORE_SECTION)?;
            let flags = format!("--atproto-relay --allow-account={USER}");
            let (steps, _) = install_gateway(&mut reader, &internet, &installation, &server, &flags)?;

            sign_in_as_operator(&mut reader, &installation, &server)?;
            reader.run_next("cluster create")?;
            log_in(&mut reader, None)?;
            let admit = reader
                .next("admin bidder admit")?
                .replace(GATEWAY_STATE, &installation.state("gateway").to_string_lossy());
            let admission = reader.run(&admit, &on_server)?;
            let token = admission.lines().last().context("the command printed no token")?;
            add_bidder(&mut reader, &internet, token, &installation, &bidder_host.launcher())?;
            // The sign-in and the listing survive a restart of both services.
            reader.run(&Step::of(&format!("socialweb-computer service restart gateway {root_flag}")), &on_server)?;
            reader.run(
                &Step::of(&format!("socialweb-computer service restart bidder {root_flag}")),
                &bidder_host.launcher(),
            )?;
            let status = Step::of(&format!(
                "socialweb-computer bidder status --state-dir={}",
                installation.state("bidder").display()
            ));
            until("the bidder's offering", WAIT_TIMEOUT, || {
                Ok(reader.run(&status, &bidder_host.launcher())?.contains("Ready"))
            })?;
            reader.run_next("--node-provider market")?;
            reader.run_next("kubectl create deployment")?;
            ensure!(installation.processes("bidder", "VM")?.len() == 1, "the bidder does not run the node");
            reader.run_next("curl")?;

            use_own_domain(&mut reader, &internet, &server)?;
            eprintln!("{}", reader.run(&steps.doctor.with_flags(&root_flag), &on_server)?);

            reader.run_next("cluster delete")?;
            ensure!(reader.steps.is_empty(), "the tutorial has further steps");
            until("the release of the VM", WAIT_TIMEOUT, || Ok(installation.processes("bidder", "VM")?.is_empty()))
        })
    }

    #[test]
    fn a_lost_server_returns_on_another_host_from_the_bucket_and_the_recovery_secret() -> Result<()> {
        with_hub(|hub| {
            let artifacts = Artifacts::from_environment()?;
            let home = tempfile::tempdir()?;
            let internet = Internet::start(hub, home.path())?;
            let lost_server = hub.add_public_host(1, &[80, 443])?;
            let lost = ServiceHost::staged(artifacts.clone())?;
            let mut reader = Reader::new(home.path(), lost.program(), &artifacts.kubectl, RENTING_SECTION)?;
            let (steps, secret) = install_gateway(&mut reader, &internet, &lost, &lost_server, "")?;
            sign_in_as_operator(&mut reader, &lost, &lost_server)?;
            reader.run_next("cluster create")?;
            reader.run_next("kubectl create deployment")?;
            reader.run_next("curl")?;
            let visit = use_own_domain(&mut reader, &internet, &lost_server)?;

            let written_at = jiff::Timestamp::now();
            let list = Step::of(&format!("socialweb-computer admin backup list -o json --state {GATEWAY_STATE}"));
            until("the continuous backup", WAIT_TIMEOUT, || {
                let listing = reader.run(&internet.adapt(&list, &lost), &lost_server.launcher())?;
                let listing: serde_json::Value = serde_json::from_str(&listing)?;
                Ok(serde_json::from_value::<Option<jiff::Timestamp>>(listing["completeUntil"].clone())?
                    > Some(written_at))
            })?;
            lost.lose()?;
            lost_server.disconnect()?;

            let server = hub.add_public_host(2, &[80, 443])?;
            let on_server = server.launcher();
            let installation = ServiceHost::staged_in_place(artifacts)?;
            internet.point_domain_at(&server)?;
            internet.dns.set(OWN_DOMAIN, "A", &[&server.ip.to_string()])?;
            reader.run(&internet.adapt(&steps.credentials, &installation), &on_server)?;
            let restore = internet.adapt(&reader.next("admin restore")?, &installation);
            reader.run_and_paste(&restore, &on_server, &secret)?;
            // Without --image, the application's image comes from the backup too.
            let install = internet.adapt(&steps.install, &installation);
            finish(reader.start(&install.with_flags(&internet.gateway_flags(&installation)?), &on_server)?)?;
            reader.repeat(&steps.doctor.with_flags(&root_flag(&installation)), &on_server)?;
            reader.run_next("kubectl rollout status")?;
            reader.repeat(&visit, &[])?;

            reader.run_next("cluster delete")?;
            ensure!(reader.steps.is_empty(), "the tutorial has further steps");
            Ok(())
        })
    }
}
