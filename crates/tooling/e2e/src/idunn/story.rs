//! The story of a service and a site under Idunn, told and checked step by step.

use super::client::{Client, http};
use super::host::{Host, yield_to_interruption};
use super::repository::{Repository, toolchain};
use crate::wait::{PATIENCE, until};
use anyhow::{Result, ensure};
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

/// The file of the service that commits change, and what they change in it.
const SOURCE: &str = "crates/app/ledger/ledger/main.rs";
const FIRST: &str = "there is /entries and /entries/<number>";
const SECOND: &str = "second edition: there is /entries and /entries/<number>";
const THIRD: &str = "third edition: there is /entries and /entries/<number>";

/// Between the requests of a client.
const PAUSE: Duration = Duration::from_millis(10);

/// How long a build may take on a busy host.
const BUILD: Duration = Duration::from_secs(1800);

/// Tells the story on an empty host.
///
/// # Errors
/// When anything is not as it is told.
pub fn story(host: &Host) -> Result<()> {
    let teller = Teller { host, begin: Instant::now() };
    let told = teller.tell();
    if told.is_err() {
        yield_to_interruption();
        println!("--- the daemon said last:\n{}", host.log());
        // There is no log if nothing was ever built.
        let _ = teller.run("idunn", &["logs", "ledger"]);
    }
    told
}

struct Teller<'a> {
    host: &'a Host,
    begin: Instant,
}

impl Teller<'_> {
    fn tell(&self) -> Result<()> {
        let host = self.host;
        self.chapter("A host with nginx, a repository with a service that keeps a journal, and its binding");
        let ledger = Repository::ledger(host.path().join("repositories/ledger"))?;
        host.bind_ledger(&ledger, &toolchain(host.path().join("toolchain"))?)?;
        let recipe = ledger.path().join("deployment/idunn/recipe.toml");
        let binding = host.path().join("etc/idunn/bindings/ledger.toml");
        self.succeeds("idunn", &["validate", &recipe.to_string_lossy(), &binding.to_string_lossy()])?;
        self.succeeds("idunn-provision", &["target", "ledger", "--yes"])?;
        host.serve()?;

        self.chapter("`idunn up`: it is built in a sandbox without a network, started, proved, and given the route");
        self.succeeds("idunn", &["up", "ledger"])?;
        self.edition(FIRST)?;
        let client = Client::start(host.service(), PAUSE);
        until("the client's first writes", PATIENCE, || Ok(client.seen().written > 0))?;

        self.chapter("A new commit takes over while a client writes and reads without end");
        ledger.change(SOURCE, FIRST, SECOND, "Tell the edition")?;
        self.succeeds("idunn", &["up", "ledger"])?;
        self.edition(SECOND)?;
        self.unharmed(&client)?;

        self.chapter("kill -9 of the service: it is started again, from the same release");
        self.service_is_killed(&client)?;

        self.chapter(
            "kill -9 of Idunn in the middle of a deployment: the service does not notice, the next one goes on",
        );
        ledger.change(SOURCE, SECOND, THIRD, "Tell the next edition")?;
        self.daemon_is_killed()?;
        self.edition(THIRD)?;
        self.unharmed(&client)?;

        self.chapter("A commit that does not compile changes nothing");
        let before = host.instance()?;
        ledger.change(SOURCE, "fn main()", "fn main(", "Save a character")?;
        let status = self.run("idunn", &["up", "ledger"])?;
        ensure!(!status.success(), "a broken commit was deployed");
        ensure!(host.instance()? == before, "a broken commit changed the process");
        self.edition(THIRD)?;
        self.unharmed(&client)?;
        ledger.change(SOURCE, "fn main(", "fn main()", "Put it back")?;

        self.chapter("Somebody stops deployments: `idunn up` waits, and says for whom and why");
        self.deployment_is_stopped()?;
        ensure!(host.instance()? != before, "the deployment did not go on");
        self.unharmed(&client)?;
        let count = client.verify(&host.path().join("ledger/state/journal"))?;
        self.say(&format!(
            "all {count} writes that were ever acknowledged are in the journal, each where it was promised"
        ));
        drop(client);

        self.chapter("A site of plain files: a link names the release that is shown, and can go back");
        self.site()?;
        self.succeeds("idunn", &["status"])?;
        Ok(())
    }

    /// What clients are told by the newest release.
    fn edition(&self, text: &str) -> Result<()> {
        let (_, said) = http(self.host.service(), "GET", "/", "")?;
        ensure!(said.trim() == text, "the service is not the one that was built: {said}");
        self.say(&format!("the service says {text:?}"));
        Ok(())
    }

    /// The client lost nothing and saw no failure.
    fn unharmed(&self, client: &Client) -> Result<()> {
        self.say(&client.unharmed(&self.host.path().join("ledger/state/journal"))?);
        Ok(())
    }

    fn service_is_killed(&self, client: &Client) -> Result<()> {
        let before = self.host.instance()?;
        let mut processes = Vec::new();
        until("the end of the old process", PATIENCE, || {
            processes = self.host.processes()?;
            Ok(processes.len() == 1)
        })?;
        let killed = Instant::now();
        processes[0].kill()?;
        until("another process", PATIENCE, || {
            // Only a write that was sent after the end counts.
            let answer = http(self.host.service(), "POST", "/entries", "is anyone there?");
            Ok(matches!(answer, Ok((201, _))) && self.host.instance()? != before)
        })?;
        self.say(&format!("it writes again after {:.2} s", killed.elapsed().as_secs_f32()));
        // While nobody is there, the proxy has nothing to answer with.
        let failures = client.seen().failures.len();
        let count = client.verify(&self.host.path().join("ledger/state/journal"))?;
        self.say(&format!("all {count} acknowledged writes are there; {failures} requests found nobody"));
        Ok(())
    }

    fn daemon_is_killed(&self) -> Result<()> {
        self.meanwhile(|is_over| {
            let mut phase = String::new();
            until("the new process", BUILD, || {
                let told = self.host.status(Some("ledger"))?;
                phase = told["state"]["deployment"]["phase"].as_str().unwrap_or_default().to_owned();
                ensure!(!is_over(), "the deployment was over before Idunn could be killed");
                Ok(!["", "Sealing"].contains(&phase.as_str()))
            })?;
            self.host.crash()?;
            self.say(&format!("Idunn is killed in the phase {phase}"));
            self.host.serve()?;
            self.say("the next Idunn is there");
            Ok(())
        })
    }

    fn deployment_is_stopped(&self) -> Result<()> {
        let reason = "the auditors are here";
        self.succeeds("idunn-provision", &["deployment-brake-engage", "ledger", "--reason", reason])?;
        self.meanwhile(|is_over| {
            until("the note about the stop", BUILD, || {
                ensure!(!is_over(), "the deployment did not wait");
                Ok(self.host.status(Some("ledger"))?["waiting"].to_string().contains(reason))
            })?;
            self.succeeds("idunn", &["status"])?;
            self.succeeds("idunn-provision", &["deployment-brake-clear", "ledger"])
        })
    }

    /// Does something while the service is deployed, which must succeed.
    fn meanwhile(&self, act: impl FnOnce(&dyn Fn() -> bool) -> Result<()>) -> Result<()> {
        thread::scope(|scope| {
            let up = scope.spawn(|| self.succeeds("idunn", &["up", "ledger"]));
            let acted = act(&|| up.is_finished());
            if acted.is_err() {
                // Or the command would wait for what never comes.
                self.host.abandon()?;
            }
            let deployed = up.join().map_err(|_| anyhow::anyhow!("the command panicked"))?;
            acted.and(deployed)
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
            self.say(&format!("the site shows {text:?}"));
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

    /// Runs one of our programs as an operator does, and shows what it says.
    fn run(&self, program: &str, arguments: &[&str]) -> Result<ExitStatus> {
        let shown: Vec<String> = arguments
            .iter()
            .map(|one| if one.contains(' ') { format!("{one:?}") } else { (*one).to_owned() })
            .collect();
        println!("$ {program} {}", shown.join(" "));
        self.host.run(program, arguments, |line| println!("    {line}"))
    }

    fn say(&self, text: &str) {
        println!("[{:6.2} s] {text}", self.begin.elapsed().as_secs_f32());
    }

    fn chapter(&self, title: &str) {
        println!();
        self.say(title);
    }
}
