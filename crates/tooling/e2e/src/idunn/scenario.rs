//! The main Idunn scenario. It deploys a service and a site, and prints and checks each step.
//!
//! Idunn is the daemon that builds and deploys services from Git. A *recipe* in the repository says how to build a
//! service, and the operator's *binding* configures it for this host. The *deployment brake* is a switch that pauses
//! deployments. The example service `ledger` appends its clients' writes to a journal file.

use super::client::{Client, http_request};
use super::host::{Host, block_if_interrupted};
use super::repository::{Repository, share_toolchain};
use crate::wait::{WAIT_TIMEOUT, until};
use anyhow::{Result, ensure};
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

/// The source file that the commits edit.
const SOURCE_FILE: &str = "crates/app/ledger/ledger/main.rs";
/// The response to `GET /` in the first release. Later commits replace it, which shows which release is serving.
const FIRST_GREETING: &str = "there is /entries and /entries/<number>";
const SECOND_GREETING: &str = "second edition: there is /entries and /entries/<number>";
const THIRD_GREETING: &str = "third edition: there is /entries and /entries/<number>";

const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// How long a build may take on a busy host.
const BUILD_TIMEOUT: Duration = Duration::from_secs(1800);

/// Runs the scenario on an empty host.
pub fn run_scenario(host: &Host) -> Result<()> {
    let scenario = Scenario { host, started_at: Instant::now() };
    let result = scenario.run_steps();
    if result.is_err() {
        block_if_interrupted();
        println!("--- end of the daemon's log:\n{}", host.log_tail());
        // There is no log if nothing was ever built.
        let _ = scenario.run("idunn", &["logs", "ledger"]);
    }
    result
}

struct Scenario<'a> {
    host: &'a Host,
    started_at: Instant,
}

impl Scenario<'_> {
    fn run_steps(&self) -> Result<()> {
        let host = self.host;
        self.heading("Set up nginx, the repository of the example service `ledger`, and its binding");
        let ledger = Repository::ledger(host.path().join("repositories/ledger"))?;
        host.write_ledger_binding(&ledger, &share_toolchain(host.path().join("toolchain"))?)?;
        let recipe = ledger.path().join("deployment/idunn/recipe.toml");
        let binding = host.path().join("etc/idunn/bindings/ledger.toml");
        self.run_ok("idunn", &["validate", &recipe.to_string_lossy(), &binding.to_string_lossy()])?;
        self.run_ok("idunn-provision", &["target", "ledger", "--yes"])?;
        host.start_daemon()?;

        self.heading("`idunn up` builds it in an offline sandbox, starts it, verifies it and sets the route");
        self.run_ok("idunn", &["up", "ledger"])?;
        self.check_response(FIRST_GREETING)?;
        let client = Client::start(host.service_address(), REQUEST_INTERVAL);
        until("the client's first writes", WAIT_TIMEOUT, || Ok(client.take_stats().writes > 0))?;

        self.heading("A new commit is deployed while a client continuously writes and reads");
        ledger.replace_and_commit(SOURCE_FILE, FIRST_GREETING, SECOND_GREETING, "Change the greeting")?;
        self.run_ok("idunn", &["up", "ledger"])?;
        self.check_response(SECOND_GREETING)?;
        self.check_no_loss(&client)?;

        self.heading("kill -9 of the service: it is started again, from the same release");
        self.check_service_crash(&client)?;

        self.heading(
            "kill -9 of the daemon during a deployment: the service is unaffected, and the next daemon resumes",
        );
        ledger.replace_and_commit(SOURCE_FILE, SECOND_GREETING, THIRD_GREETING, "Change the greeting again")?;
        self.check_daemon_crash()?;
        self.check_response(THIRD_GREETING)?;
        self.check_no_loss(&client)?;

        self.heading("A commit that does not compile changes nothing");
        let old_instance = host.current_instance()?;
        ledger.replace_and_commit(SOURCE_FILE, "fn main()", "fn main(", "Introduce a syntax error")?;
        let status = self.run("idunn", &["up", "ledger"])?;
        ensure!(!status.success(), "a broken commit was deployed");
        ensure!(host.current_instance()? == old_instance, "a broken commit changed the process");
        self.check_response(THIRD_GREETING)?;
        self.check_no_loss(&client)?;
        ledger.replace_and_commit(SOURCE_FILE, "fn main(", "fn main()", "Fix the syntax error")?;

        self.heading("An operator engages the deployment brake: `idunn up` waits and shows the reason");
        self.check_deployment_brake()?;
        ensure!(host.current_instance()? != old_instance, "the deployment did not resume");
        self.check_no_loss(&client)?;
        let count = client.verify_journal(&host.path().join("ledger/state/journal"))?;
        self.print(&format!("all {count} acknowledged writes are in the journal at the right position"));
        drop(client);

        self.heading("A static site: a symlink points to the current release, and can be rolled back");
        self.deploy_and_roll_back_site()?;
        self.run_ok("idunn", &["status"])?;
        Ok(())
    }

    /// Checks which release responds.
    fn check_response(&self, text: &str) -> Result<()> {
        let (_, output) = http_request(self.host.service_address(), "GET", "/", "")?;
        ensure!(output.trim() == text, "the service is not the one that was built: {output}");
        self.print(&format!("the service responds with {text:?}"));
        Ok(())
    }

    /// Checks that no write was lost and no request failed.
    fn check_no_loss(&self, client: &Client) -> Result<()> {
        self.print(&client.check_no_loss(&self.host.path().join("ledger/state/journal"))?);
        Ok(())
    }

    fn check_service_crash(&self, client: &Client) -> Result<()> {
        let old_instance = self.host.current_instance()?;
        let mut processes = Vec::new();
        until("the old process to exit", WAIT_TIMEOUT, || {
            processes = self.host.service_processes()?;
            Ok(processes.len() == 1)
        })?;
        let killed_at = Instant::now();
        processes[0].kill()?;
        until("a new process to accept writes", WAIT_TIMEOUT, || {
            // Only a write that is sent after the kill proves recovery.
            let response = http_request(self.host.service_address(), "POST", "/entries", "written after the kill");
            Ok(matches!(response, Ok((201, _))) && self.host.current_instance()? != old_instance)
        })?;
        self.print(&format!("the service accepts writes again after {:.2} s", killed_at.elapsed().as_secs_f32()));
        // Requests are expected to fail while no process is running.
        let failures = client.take_stats().failures.len();
        let count = client.verify_journal(&self.host.path().join("ledger/state/journal"))?;
        self.print(&format!("all {count} acknowledged writes survived; {failures} requests failed during the outage"));
        Ok(())
    }

    fn check_daemon_crash(&self) -> Result<()> {
        self.during_deployment(|is_finished| {
            let mut phase = String::new();
            until("the new process", BUILD_TIMEOUT, || {
                let result = self.host.status(Some("ledger"))?;
                phase = result["state"]["deployment"]["phase"].as_str().unwrap_or_default().to_owned();
                ensure!(!is_finished(), "the deployment was over before Idunn could be killed");
                // Wait until the build phase, `Sealing`, is over.
                Ok(!["", "Sealing"].contains(&phase.as_str()))
            })?;
            self.host.kill_daemon()?;
            self.print(&format!("Idunn is killed in the phase {phase}"));
            self.host.start_daemon()?;
            self.print("a new daemon is running");
            Ok(())
        })
    }

    fn check_deployment_brake(&self) -> Result<()> {
        let reason = "release freeze";
        self.run_ok("idunn-provision", &["deployment-brake-engage", "ledger", "--reason", reason])?;
        self.during_deployment(|is_finished| {
            until("the brake's reason in the status", BUILD_TIMEOUT, || {
                ensure!(!is_finished(), "the deployment did not wait");
                Ok(self.host.status(Some("ledger"))?["waiting"].to_string().contains(reason))
            })?;
            self.run_ok("idunn", &["status"])?;
            self.run_ok("idunn-provision", &["deployment-brake-clear", "ledger"])
        })
    }

    /// Runs `action` during a deployment, which must succeed. The action's argument returns whether the deployment has
    /// finished.
    fn during_deployment(&self, action: impl FnOnce(&dyn Fn() -> bool) -> Result<()>) -> Result<()> {
        thread::scope(|scope| {
            let deployment = scope.spawn(|| self.run_ok("idunn", &["up", "ledger"]));
            let result = action(&|| deployment.is_finished());
            if result.is_err() {
                // Otherwise `idunn up` would keep waiting.
                self.host.kill_all()?;
            }
            let deployment_result = deployment.join().map_err(|_| anyhow::anyhow!("the command panicked"))?;
            result.and(deployment_result)
        })
    }

    fn deploy_and_roll_back_site(&self) -> Result<()> {
        let host = self.host;
        let pages = Repository::pages(host.path().join("repositories/pages"), "first page\n")?;
        host.write_pages_binding(&pages)?;
        self.run_ok("idunn-provision", &["target", "pages", "--yes"])?;
        let check_page = |text: &str| -> Result<()> {
            let (status, page) = http_request(host.site_address(), "GET", "/", "")?;
            ensure!(status == 200 && page.trim() == text, "the site shows {status} {page}, not {text:?}");
            self.print(&format!("the site shows {text:?}"));
            Ok(())
        };
        self.run_ok("idunn", &["up", "pages"])?;
        check_page("first page")?;
        pages.replace_and_commit("public/index.html", "first", "second", "Update the page")?;
        self.run_ok("idunn", &["up", "pages"])?;
        check_page("second page")?;
        self.run_ok("idunn", &["rollback", "pages"])?;
        check_page("first page")
    }

    fn run_ok(&self, program: &str, arguments: &[&str]) -> Result<()> {
        let status = self.run(program, arguments)?;
        ensure!(status.success(), "`{program} {}` failed ({status})", arguments.join(" "));
        Ok(())
    }

    /// Runs an Idunn command and prints its output.
    fn run(&self, program: &str, arguments: &[&str]) -> Result<ExitStatus> {
        let quoted: Vec<String> = arguments
            .iter()
            .map(|argument| if argument.contains(' ') { format!("{argument:?}") } else { (*argument).to_owned() })
            .collect();
        println!("$ {program} {}", quoted.join(" "));
        self.host.run(program, arguments, |line| println!("    {line}"))
    }

    fn print(&self, text: &str) {
        println!("[{:6.2} s] {text}", self.started_at.elapsed().as_secs_f32());
    }

    fn heading(&self, title: &str) {
        println!();
        self.print(title);
    }
}
