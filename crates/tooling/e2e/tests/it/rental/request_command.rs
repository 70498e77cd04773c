//! Tests `vm run`, on a gateway and without one.

mod background;
mod extended;
mod webrtc;
mod wine;

use anyhow::{Context, Result, ensure};
use background::Background;
use e2e::rental::{RentalEnv, timeout};
use e2e::{Artifacts, CommandOutput, until};
use market_protocol::RecordType;
use market_protocol::records::{Rfp, Vm};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::process::Command;

/// Prints `started`, and then runs until the VM stops.
const LONG_COMMAND: &str = "echo started; sleep 100000";

/// Runs `vm run` with the flags that select a backend. Commands for a gateway run in the client `socialweb`.
struct Requests<'a> {
    env: &'a RentalEnv,
    /// The flags of every command.
    account_flags: &'static str,
    /// The further flags of a command that rents.
    renting_flags: String,
}

impl<'a> Requests<'a> {
    fn on_gateway(env: &'a RentalEnv) -> Self {
        Self { env, account_flags: "", renting_flags: "--mem 512M".into() }
    }

    fn standalone(env: &'a RentalEnv) -> Result<Self> {
        fs::write(env.cli().home().join("password"), &env.password)?;
        let variables = env.cli().json("dev env")?;
        let mut renting_flags = "--mem 512M --password-file password --atproto-allow-network 127.0.0.1/32".to_owned();
        for (flag, name) in
            [("plc-url", "PLC"), ("handle-resolver", "PDS"), ("market-relay", "RELAY"), ("link-relay", "LINK_RELAY")]
        {
            let url = variables[format!("SOCIALWEB_DEV_{name}")].as_str().context("a variable is missing")?;
            renting_flags += &format!(" --{flag} {url}");
        }
        Ok(Self { env, account_flags: "--account first.test", renting_flags })
    }

    /// Splits `line` at whitespace, and appends the remote command.
    fn arguments(&self, line: &str, command: &[&str]) -> Vec<String> {
        let renting_flags = if line.starts_with('-') { self.renting_flags.as_str() } else { "" };
        let line = format!("{} {renting_flags} {line}", self.account_flags);
        let separator = command.first().map(|_| "--");
        line.split_whitespace().chain(separator).chain(command.iter().copied()).map(String::from).collect()
    }

    fn command(&self, line: &str, command: &[&str]) -> Command {
        let mut process = if self.account_flags.is_empty() {
            self.env.cli().client_command(if line.starts_with('-') { "vm run" } else { "vm" })
        } else {
            self.env.cli().command(if line.starts_with('-') { "vm run" } else { "vm" })
        };
        process.args(self.arguments(line, command));
        process
    }

    fn run(&self, line: &str, command: &[&str], input: &[u8]) -> Result<CommandOutput> {
        RentalEnv::run_command(&mut self.command(line, command), input)
    }

    fn output(&self, line: &str) -> Result<String> {
        self.run(line, &[], b"")?.ok()
    }

    fn expect_exit(&self, line: &str, code: i32, message: &str) -> Result<()> {
        let output = self.run(line, &[], b"")?;
        ensure!(output.status.code() == Some(code) && output.errors.contains(message), "{output:?}");
        Ok(())
    }

    /// Starts a command with [`LONG_COMMAND`], and waits until that runs.
    fn start_session(&self, line: &str) -> Result<Background> {
        let process = Background::start(self.command(line, &[LONG_COMMAND]))?;
        process.wait_for_output("started\n")?;
        Ok(process)
    }

    fn vm(&self, name: &str) -> Result<Value> {
        let vms: Vec<Value> = serde_json::from_str(&self.output("list --all -o json")?)?;
        vms.into_iter().rfind(|vm| vm["name"] == name).with_context(|| format!("{name} is not listed"))
    }

    fn wait_for_end(&self, name: &str) -> Result<Value> {
        until(&format!("the end of {name}"), timeout(), || Ok(self.vm(name)?["phase"] == "Ended"))?;
        Ok(self.vm(name)?["end"].take())
    }

    /// Runs a shell script in the user's home directory, and returns its exit code and output.
    fn shell(&self, script: &str) -> Result<(Option<i32>, String)> {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.env.cli().home()).env_remove("SSH_AUTH_SOCK");
        let mut process = Background::start(command)?;
        Ok((process.exit_code()?, process.output()))
    }

    /// Copies a file to the VM and back with OpenSSH's scp. Leaves the configuration in the file `ssh.config`.
    fn check_scp(&self, name: &str) -> Result<()> {
        let home = self.env.cli().home();
        fs::write(home.join("ssh.config"), self.output(&format!("ssh-config {name}"))? + "  BatchMode yes\n")?;
        let content: Vec<u8> = (0..300_000_u32).map(|index| (index % 251) as u8).collect();
        fs::write(home.join("sent"), &content)?;
        let result =
            self.shell(&format!("scp -F ssh.config sent {name}:copy; scp -F ssh.config {name}:copy received"))?;
        ensure!(result.0 == Some(0) && fs::read(home.join("received"))? == content, "{result:?}");
        Ok(())
    }
}

fn check_interactive_shell(requests: &Requests, name: &str) -> Result<()> {
    let mut shell = Background::start_on_terminal(requests.command(&format!("ssh {name}"), &[]))?;
    shell.wait_for_output("# ")?;
    assert!(shell.is_terminal_raw()?);
    shell.type_text("echo $TERM $(stty size); until stty size | grep 40; do sleep 1; done; exit 5\r")?;
    shell.wait_for_output("vt100 30 100")?;
    shell.resize(120, 40)?;
    shell.wait_for_output("40 120")?;
    assert_eq!(shell.exit_code()?, Some(5), "{}", shell.output());
    assert!(!shell.is_terminal_raw()?);
    Ok(())
}

/// Replaces the user's key, and then the known host key, in the configuration from [`Requests::check_scp`].
fn check_wrong_keys_are_refused(requests: &Requests, name: &str) -> Result<()> {
    let prepare = format!("ssh-keygen -q -t ed25519 -N '' -f other; echo {name} $(cat other.pub) > other-hosts");
    assert_eq!(requests.shell(&prepare)?.0, Some(0));
    for (option, file, message) in [
        ("IdentityFile", "other", "Permission denied"),
        ("UserKnownHostsFile", "other-hosts", "Host key verification failed"),
    ] {
        let script = format!(
            "sed 's|^  {option} .*|  {option} {file}|' ssh.config > wrong.config; ssh -F wrong.config {name} true"
        );
        let (code, output) = requests.shell(&script)?;
        ensure!(code == Some(255) && output.contains(message), "{option}: {code:?} {output}");
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_gateway_rents_vms_for_commands_and_for_openssh() -> Result<()> {
        let env = RentalEnv::start(&[])?;
        let requests = Requests::on_gateway(&env);
        let home = env.cli().home();

        fs::write(home.join("bad.yaml"), "#cloud-config\nruncmd: 5\n")?;
        requests.expect_exit("--user-data bad.yaml", 2, "runcmd must be a list")?;
        fs::write(home.join("good.yaml"), "#cloud-config\nruncmd: [date]\n")?;
        requests.expect_exit("--user-data good.yaml", 2, "move private files to --secrets, and pass --yes")?;
        fs::write(home.join("bad.json"), r#"[{"path": "relative", "value": "x"}]"#)?;
        requests.expect_exit("--secrets bad.json", 2, "must be absolute")?;
        requests.expect_exit("--tunnel web:80:ngrok", 2, "the transport \"ngrok\" is not supported")?;
        requests.expect_exit("ssh missing", 1, "you have no VM named missing")?;
        assert_eq!((env.tenant.records(Rfp::NSID)?.len(), env.tenant.records(Vm::NSID)?.len()), (0, 0));

        let script = r#"tr a-z A-Z; echo "$0" >&2; exit 7"#;
        let once = requests.run("--name once", &["sh", "-c", script, "it's on stderr"], b"input\n")?;
        assert_eq!((once.status.code(), once.output.as_str()), (Some(7), "INPUT\n"), "{once:?}");
        let mut rest = once.errors.as_str();
        for step in
            ["Requesting VM once", "bids", "Accepting", "receipt", "boot", "ready", "it's on stderr", "has ended"]
        {
            rest = rest.split_once(step).with_context(|| format!("no {step:?} in order in: {}", once.errors))?.1;
        }
        env.wait_for_no_machines()?;

        let mut interrupted = Background::start(requests.command("--name interrupted", &[LONG_COMMAND]))?;
        interrupted.wait_for_output("Waiting for the VM to boot")?;
        interrupted.signal(Signal::INT)?;
        assert_eq!(interrupted.exit_code()?, Some(130), "{}", interrupted.output());
        assert_eq!(env.vm("interrupted")?["end"]["outcome"], "complete");
        env.wait_for_no_machines()?;

        assert!(
            requests
                .output(&format!("--hold --name box {}", webrtc::FLAGS))?
                .contains("VM box is held until you release it")
        );
        requests.expect_exit("--hold --name box", 2, "already exists")?;
        let table = requests.output("list")?;
        assert!(table.lines().count() == 2 && table.contains("box    Ready"), "{table}");
        check_interactive_shell(&requests, "box")?;
        requests.check_scp("box")?;
        check_wrong_keys_are_refused(&requests, "box")?;
        webrtc::check_ssh(&requests, "box")?;
        webrtc::check_port_forward(&requests, "box")?;

        let mut session = requests.start_session("ssh box")?;
        assert_eq!(requests.output("release box")?, "Released VM box\n");
        assert_eq!(session.exit_code()?, Some(1), "{}", session.output());
        assert!(session.output().contains("error: VM box has ended"), "{}", session.output());
        assert_eq!(fs::read_dir(home.join("config/socialweb-computer/ssh"))?.count(), 0, "the key files are deleted");
        env.teardown()
    }

    #[test]
    fn an_account_rents_without_a_gateway() -> Result<()> {
        let env = RentalEnv::start(&[])?;
        let requests = Requests::standalone(&env)?;
        requests.expect_exit("--terminal", 2, "needs a gateway")?;

        // Other commands work while the first one runs its requester.
        let mut first = requests.start_session(&format!("--name first --lease 1h {}", webrtc::FLAGS))?;
        let vm = requests.vm("first")?;
        assert!(vm["phase"] == "Ready" && vm["expiresAt"].is_string(), "{vm}");
        requests.expect_exit("--name first", 2, "already have a VM named first")?;
        assert_eq!(requests.run("ssh first", &["cat"], b"text")?.ok()?, "text");
        requests.check_scp("first")?;
        webrtc::check_ssh(&requests, "first")?;

        // No process is left to release this VM when it expires.
        let mut forgotten = Background::start(requests.command("--name forgotten --hold --expires-in 25s", &[]))?;
        forgotten.wait_for_output("Requesting VM forgotten")?;
        forgotten.signal(Signal::KILL)?;
        forgotten.exit_code()?;

        first.signal(Signal::KILL)?;
        first.exit_code()?;
        let resumed = requests.run("resume first", &["wc -c < copy; exit 3"], b"")?;
        assert_eq!((resumed.status.code(), resumed.output.trim()), (Some(3), "300000"), "{resumed:?}");
        assert_eq!(requests.vm("first")?["end"]["outcome"], "complete");

        let expiry: jiff::Timestamp = serde_json::from_value(requests.vm("forgotten")?["expiresAt"].take())?;
        until("the expiry", timeout(), || Ok(jiff::Timestamp::now() > expiry))?;
        let end = requests.wait_for_end("forgotten")?;
        // On a slow host, the interrupted auction can time out first.
        assert!(end["expired"] == true || end["outcome"] == "no_bids" || end["outcome"] == "write_failed", "{end}");
        until("the deletion of the records", timeout(), || {
            requests.output("list")?;
            Ok(env.tenant.records(Rfp::NSID)?.is_empty())
        })?;
        env.teardown()
    }
}
