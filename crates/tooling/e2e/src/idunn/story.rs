//! The main Idunn scenario. It deploys a service and a site, and prints and checks each step.

use super::client::{Client, http};
use super::host::{Host, yield_to_interruption};
use super::repository::{Repository, toolchain};
use crate::wait::{WAIT_TIMEOUT, until};
use anyhow::{Result, ensure};
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

/// The source file that the commits edit, and the response text of each release.
const SOURCE: &str = "crates/app/ledger/ledger/main.rs";
const FIRST: &str = "there is /entries and /entries/<number>";
const SECOND: &str = "second edition: there is /entries and /entries/<number>";
const THIRD: &str = "third edition: there is /entries and /entries/<number>";

const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// How long a build may take on a busy host.
const BUILD_TIMEOUT: Duration = Duration::from_secs(1800);

/// Runs the scenario on an empty host.
///
/// # Errors
/// Fails if any step or check fails.
pub fn story(host: &Host) -> Result<()> {
    let scenario = Scenario { host, begin: Instant::now() };
    let result = scenario.run_steps();
    if result.is_err() {
        yield_to_interruption();
        println!("--- end of the daemon's log:\n{}", host.log());
        // There is no log if nothing was ever built.
        let _ = scenario.run("idunn", &["logs", "ledger"]);
    }
    result
}

struct Scenario<'a> {
    host: &'a Host,
    begin: Instant,
}

impl Scenario<'_> {
    fn run_steps(&self) -> Result<()> {
        let host = self.host;
        self.heading("A host with nginx, a repository with a service that keeps a journal, and its binding");
        let ledger = Repository::ledger(host.path().join("repositories/ledger"))?;
        host.bind_ledger(&ledger, &toolchain(host.path().join("toolchain"))?)?;
        let recipe = ledger.path().join("deployment/idunn/recipe.toml");
        let binding = host.path().join("etc/idunn/bindings/ledger.toml");
        self.succeeds("idunn", &["validate", &recipe.to_string_lossy(), &binding.to_string_lossy()])?;
        self.succeeds("idunn-provision", &["target", "ledger", "--yes"])?;
        host.serve()?;

        self.heading("`idunn up` builds it in an offline sandbox, starts it, verifies it and sets the route");
        self.succeeds("idunn", &["up", "ledger"])?;
        self.check_response(FIRST)?;
        let client = Client::start(host.service(), REQUEST_INTERVAL);
        until("the client's first writes", WAIT_TIMEOUT, || Ok(client.take_stats().written > 0))?;

        self.heading("A new commit is deployed while a client continuously writes and reads");
        ledger.change(SOURCE, FIRST, SECOND, "Change the greeting")?;
        self.succeeds("idunn", &["up", "ledger"])?;
        self.check_response(SECOND)?;
        self.check_no_loss(&client)?;

        self.heading("kill -9 of the service: it is started again, from the same release");
        self.kill_service(&client)?;

        self.heading(
            "kill -9 of the daemon during a deployment: the service is unaffected, and the next daemon resumes",
        );
        ledger.change(SOURCE, SECOND, THIRD, "Change the greeting again")?;
        self.kill_daemon()?;
        self.check_response(THIRD)?;
        self.check_no_loss(&client)?;

        self.heading("A commit that does not compile changes nothing");
        let before = host.instance()?;
        ledger.change(SOURCE, "fn main()", "fn main(", "Introduce a syntax error")?;
        let status = self.run("idunn", &["up", "ledger"])?;
        ensure!(!status.success(), "a broken commit was deployed");
        ensure!(host.instance()? == before, "a broken commit changed the process");
        self.check_response(THIRD)?;
        self.check_no_loss(&client)?;
        ledger.change(SOURCE, "fn main(", "fn main()", "Fix the syntax error")?;

        self.heading("An operator engages the deployment brake: `idunn up` waits and shows the reason");
        self.pause_deployment()?;
        ensure!(host.instance()? != before, "the deployment did not resume");
        self.check_no_loss(&client)?;
        let count = client.verify(&host.path().join("ledger/state/journal"))?;
        self.print(&format!("all {count} acknowledged writes are in the journal at the right position"));
        drop(client);

        self.heading("A static site: a symlink points to the current release, and can be rolled back");
        self.site()?;
        self.succeeds("idunn", &["status"])?;
        Ok(())
    }

    /// Checks which release responds.
    fn check_response(&self, text: &str) -> Result<()> {
        let (_, output) = http(self.host.service(), "GET", "/", "")?;
        ensure!(output.trim() == text, "the service is not the one that was built: {output}");
        self.print(&format!("the service responds with {text:?}"));
        Ok(())
    }

    /// Checks that no write was lost and no request failed.
    fn check_no_loss(&self, client: &Client) -> Result<()> {
        self.print(&client.check_no_loss(&self.host.path().join("ledger/state/journal"))?);
        Ok(())
    }

    fn kill_service(&self, client: &Client) -> Result<()> {
        let before = self.host.instance()?;
        let mut processes = Vec::new();
        until("the old process to exit", WAIT_TIMEOUT, || {
            processes = self.host.processes()?;
            Ok(processes.len() == 1)
        })?;
        let killed = Instant::now();
        processes[0].kill()?;
        until("another process", WAIT_TIMEOUT, || {
            // Only a write that is sent after the kill proves recovery.
            let answer = http(self.host.service(), "POST", "/entries", "is anyone there?");
            Ok(matches!(answer, Ok((201, _))) && self.host.instance()? != before)
        })?;
        self.print(&format!("it writes again after {:.2} s", killed.elapsed().as_secs_f32()));
        // Requests are expected to fail while no process is running.
        let failures = client.take_stats().failures.len();
        let count = client.verify(&self.host.path().join("ledger/state/journal"))?;
        self.print(&format!("all {count} acknowledged writes survived; {failures} requests failed during the outage"));
        Ok(())
    }

    fn kill_daemon(&self) -> Result<()> {
        self.during_deployment(|is_finished| {
            let mut phase = String::new();
            until("the new process", BUILD_TIMEOUT, || {
                let result = self.host.status(Some("ledger"))?;
                phase = result["state"]["deployment"]["phase"].as_str().unwrap_or_default().to_owned();
                ensure!(!is_finished(), "the deployment was over before Idunn could be killed");
                Ok(!["", "Sealing"].contains(&phase.as_str()))
            })?;
            self.host.crash()?;
            self.print(&format!("Idunn is killed in the phase {phase}"));
            self.host.serve()?;
            self.print("a new daemon is running");
            Ok(())
        })
    }

    fn pause_deployment(&self) -> Result<()> {
        let reason = "the auditors are here";
        self.succeeds("idunn-provision", &["deployment-brake-engage", "ledger", "--reason", reason])?;
        self.during_deployment(|is_finished| {
            until("the brake's reason in the status", BUILD_TIMEOUT, || {
                ensure!(!is_finished(), "the deployment did not wait");
                Ok(self.host.status(Some("ledger"))?["waiting"].to_string().contains(reason))
            })?;
            self.succeeds("idunn", &["status"])?;
            self.succeeds("idunn-provision", &["deployment-brake-clear", "ledger"])
        })
    }

    /// Runs `action` during a deployment, which must succeed.
    fn during_deployment(&self, action: impl FnOnce(&dyn Fn() -> bool) -> Result<()>) -> Result<()> {
        thread::scope(|scope| {
            let up = scope.spawn(|| self.succeeds("idunn", &["up", "ledger"]));
            let result = action(&|| up.is_finished());
            if result.is_err() {
                // Otherwise `idunn up` would keep waiting.
                self.host.kill_all()?;
            }
            let deployed = up.join().map_err(|_| anyhow::anyhow!("the command panicked"))?;
            result.and(deployed)
        })
    }

    fn site(&self) -> Result<()> {
        let host = self.host;
        let pages = Repository::pages(host.path().join("repositories/pages"), "first page\n")?;
        host.bind_pages(&pages)?;
        self.succeeds("idunn-provision", &["target", "pages", "--yes"])?;
        let shows = |text: &str| -> Result<()> {
            let (status, page) = http(host.site(), "GET", "/", "")?;
            ensure!(status == 200 && page.trim() == text, "the site shows {status} {page}, not {text:?}");
            self.print(&format!("the site shows {text:?}"));
            Ok(())
        };
        self.succeeds("idunn", &["up", "pages"])?;
        shows("first page")?;
        pages.change("public/index.html", "first", "second", "Write more")?;
        self.succeeds("idunn", &["up", "pages"])?;
        shows("second page")?;
        self.succeeds("idunn", &["rollback", "pages"])?;
        shows("first page")
    }

    fn succeeds(&self, program: &str, arguments: &[&str]) -> Result<()> {
        let status = self.run(program, arguments)?;
        ensure!(status.success(), "`{program} {}` failed ({status})", arguments.join(" "));
        Ok(())
    }

    /// Runs an Idunn command and prints its output.
    fn run(&self, program: &str, arguments: &[&str]) -> Result<ExitStatus> {
        let shown: Vec<String> = arguments
            .iter()
            .map(|item| if item.contains(' ') { format!("{item:?}") } else { (*item).to_owned() })
            .collect();
        println!("$ {program} {}", shown.join(" "));
        self.host.run(program, arguments, |line| println!("    {line}"))
    }

    fn print(&self, text: &str) {
        println!("[{:6.2} s] {text}", self.begin.elapsed().as_secs_f32());
    }

    fn heading(&self, title: &str) {
        println!();
        self.print(title);
    }
}
