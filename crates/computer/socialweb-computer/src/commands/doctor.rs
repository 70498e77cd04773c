//! `doctor`: asks the running server for the findings of its checks. If it is down, checks its configuration instead.

use super::state_holder::StateHolder;
use crate::arguments::doctor::{DoctorOptions, Role};
use crate::output::{self, Format};
use crate::paths::Paths;
use crate::{kubeconfig, serve};
use anyhow::{Context, Result, anyhow, ensure};
use host::{Installation, ServiceId, ServiceLayout};
use server_base::findings::{Finding, Report, Severity};
use std::path::{Path, PathBuf, absolute};
use std::process::ExitCode;

const SERVER_CHECK: &str = "server";
/// As in the plugins of Nagios. A usage error has the code 2.
const UNKNOWN_EXIT_CODE: u8 = 3;

/// The server to examine.
struct Target {
    role: Role,
    paths: Paths,
    config_file: Option<PathBuf>,
    /// The command that starts it.
    start_command: String,
}

/// Chooses the server of `--state`, or else the installed one, or else that of the default state directory.
fn find_target(paths: &Paths, options: DoctorOptions) -> Result<Target> {
    let role = options.role;
    let bidder_state = options.bidder_state.state_dir.as_deref();
    ensure!(role == Role::Bidder || bidder_state.is_none(), "--state-dir needs `doctor bidder`; a gateway has --state");
    let mut id = ServiceId::from(role.kind());
    if let Some(name) = &options.name {
        id = id.with_name(name)?;
    }
    let layout = ServiceLayout::new(absolute(&options.root).context("invalid --root")?, id.clone());
    let chosen_state = bidder_state.or(paths.explicit_state()).map(absolute).transpose()?;
    let is_chosen = |service: &Installation| chosen_state.as_deref().is_none_or(|state| state == service.state_dir());
    if let Some(service) = layout.open()?.filter(is_chosen) {
        return Ok(Target {
            role,
            paths: paths.with_state(service.state_dir().to_owned()).with_cache(service.cache_dir().to_owned()),
            config_file: options.config_file.or(Some(layout.config_file())),
            start_command: format!("service restart {id}"),
        });
    }
    ensure!(options.name.is_none(), "no {id} is installed, or --state is not its directory; see `service list`");
    let (paths, start_command) = match role {
        Role::Gateway => (paths.clone(), "serve"),
        Role::Bidder => (options.bidder_state.apply(paths)?, "bidder run"),
        Role::Requester => (paths.with_state(serve::requester::state_dir(paths)?), "requester run"),
    };
    Ok(Target { role, paths, config_file: options.config_file, start_command: start_command.to_owned() })
}

/// Runs the command. The exit code is 1 if a finding is an error.
pub(crate) async fn run(paths: &Paths, output: Format, options: DoctorOptions) -> Result<ExitCode> {
    let target = find_target(paths, options)?;
    let (state_dir, kubeconfig_file) = (target.paths.state()?, target.paths.admin_kubeconfig()?);
    kubeconfig::check_permission(&kubeconfig_file).map_err(|error| anyhow!("{error}, or with sudo"))?;
    let subject = format!("the server of {}", state_dir.display());
    let (server, others) = match ask_server(&kubeconfig_file).await? {
        Answer::Findings(findings) => (Finding::ok(SERVER_CHECK, format!("{subject} is running")), findings),
        Answer::NotReady(reason) => {
            let message = format!("{subject} is running, but responds with an error: {reason}");
            (Finding::error(SERVER_CHECK, message, "check its log and its store"), check_configuration(&target).await)
        }
        Answer::Down(reason) => {
            (explain_silence(&target, &state_dir, &subject, &reason), check_configuration(&target).await)
        }
    };
    let report = Report::new([server].into_iter().chain(others).collect());
    output.print(&report, || render(&report))?;
    Ok(exit_code(&report))
}

fn exit_code(report: &Report) -> ExitCode {
    if !report.passed {
        ExitCode::FAILURE
    } else if report.findings.iter().any(|finding| finding.unknown) {
        ExitCode::from(UNKNOWN_EXIT_CODE)
    } else {
        ExitCode::SUCCESS
    }
}

fn explain_silence(target: &Target, state_dir: &Path, subject: &str, reason: &str) -> Finding {
    let message = format!("{subject} is not responding: {reason}");
    if let Some(holder) = StateHolder::find(state_dir) {
        return Finding::error(SERVER_CHECK, format!("{message}; {}", holder.describe()), holder.fix());
    }
    let hint = match target.role {
        _ if target.config_file.is_some() => "",
        Role::Gateway | Role::Requester => ". Pass --state if it has another directory",
        Role::Bidder => ". Pass --state-dir if it has another directory",
    };
    let fix = format!("run `socialweb-computer {}`, which reports why it cannot start{hint}", target.start_command);
    Finding::error(SERVER_CHECK, message, fix)
}

enum Answer {
    Findings(Vec<Finding>),
    NotReady(String),
    Down(String),
}

async fn ask_server(kubeconfig_file: &Path) -> Result<Answer> {
    if !kubeconfig_file.exists() {
        return Ok(Answer::Down("it has never started".to_owned()));
    }
    Ok(match kubeconfig::client(kubeconfig_file)?.get_text(server::doctor::PATH).await {
        Ok(json) => Answer::Findings(serde_json::from_str::<Report>(&json).context("invalid response")?.findings),
        Err(error) if error.api().is_some() => Answer::NotReady(runtime::error_chain(&error)),
        Err(error) => Answer::Down(runtime::error_chain(&error)),
    })
}

async fn check_configuration(target: &Target) -> Vec<Finding> {
    let Some(file) = &target.config_file else { return Vec::new() };
    let check = async {
        anyhow::Ok(match target.role {
            Role::Gateway => server::doctor::check_offline(serve::read_config(&target.paths, file)?).await,
            Role::Bidder => bidder_server::check_offline(&serve::bidder::read_config(&target.paths, file)?).await,
            Role::Requester => {
                let config = serve::requester::read_config(&target.paths, file)?;
                requester_server::check_offline(&config).await
            }
        })
    };
    check.await.unwrap_or_else(|error| vec![Finding::of_configuration(Err(error))])
}

fn render(report: &Report) -> String {
    let line = |found: &Finding| output::finding(label(found), &found.check, &found.message, found.fix.as_deref());
    let count = |severity| report.findings.iter().filter(|finding| finding.severity == severity).count();
    let lines: String = report.findings.iter().map(line).collect();
    format!("{lines}\nerrors: {}, warnings: {}", count(Severity::Error), count(Severity::Warning))
}

/// The summary and the JSON count an unknown finding as a warning.
fn label(finding: &Finding) -> String {
    if finding.unknown { "unknown".to_owned() } else { finding.severity.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_observed_results_give_the_exit_code_0() {
        let warning = Finding::warning("disk", "it is filling up", "free some space");
        let unknown = Finding::unknown("backups", "the repository does not respond", "check its server");
        let error = Finding::error("store", "it is full", "free some space");
        for (findings, expected) in
            [(vec![warning.clone()], 0), (vec![warning, unknown.clone()], 3), (vec![unknown, error], 1)]
        {
            assert_eq!(exit_code(&Report::new(findings)), ExitCode::from(expected));
        }
    }
}
