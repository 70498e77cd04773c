//! Tells people of incidents: by a program of theirs, or by a request to an address of theirs.

use super::host::{Cause, Host};
use crate::binding;
use crate::bindings::{BindingError, check_trusted};
use crate::command::{Bounds, Cancel};
use crate::store::Case;
use idunn_runtime::unix_millis;
use serde_json::json;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Who was not told is tried again after this.
const AGAIN: Duration = Duration::from_secs(60);

/// How long one telling may take.
const LIMIT: Duration = Duration::from_secs(30);

/// Between looks at a program that runs.
const PAUSE: Duration = Duration::from_millis(50);

/// Works as long as the daemon.
pub(super) fn run(host: &Host) {
    loop {
        let left = round(host).unwrap_or_else(|error| {
            tracing::warn!("incidents: {}", runtime::error_chain(&*error));
            true
        });
        host.pager.wait(&[], if left { AGAIN } else { host.options.look_again });
    }
}

/// Brings the list of incidents up to date and tells of what is new. Says whether somebody still has to be told.
fn round(host: &Host) -> Result<bool, Cause> {
    let states = host.control.targets()?.records;
    host.incidents.update(states.values(), unix_millis())?;
    let mut left = false;
    for case in host.incidents.list()?.into_iter().filter(|case| !case.told) {
        tracing::warn!(target = %case.target, closed = case.closed_at.is_some(), "incident: {}", case.text());
        // Whoever the binding names now: an edit counts at once.
        let told = match host.bindings.of(&case.target) {
            Ok(binding) => binding.incidents.as_ref().map_or(Ok(()), |incidents| tell(incidents, &case)),
            // Whom it named is not known any more.
            Err(BindingError::Unknown { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        };
        match told {
            Ok(()) => host.incidents.told(&case)?,
            Err(error) => {
                left = true;
                tracing::warn!(target = %case.target, "nobody could be told: {}", runtime::error_chain(&*error));
            }
        }
    }
    Ok(left)
}

/// Tells people by every way that there is. One that succeeds is enough, so that nobody is told again and again because
/// another fails.
fn tell(whom: &binding::Incidents, case: &Case) -> Result<(), Cause> {
    let message = json!({
        "target": case.target,
        "state": if case.closed_at.is_some() { "closed" } else { "open" },
        "text": case.text(),
        "opened_at_unix_millis": case.incident.opened.unix_millis,
        "closed_at_unix_millis": case.closed_at,
    })
    .to_string();
    let by_program = whom.command.split_first().map(|(program, arguments)| {
        check_trusted(Path::new(program.as_str()))?;
        let mut command = Command::new(program.as_str());
        command.args(arguments.iter().map(|word| word.as_str()));
        run_with(&mut command, message.as_bytes())
    });
    let by_webhook = whom.webhook_file.as_ref().map(|file| post(file.as_path(), &message));
    let ways: Vec<Result<(), Cause>> = by_program.into_iter().chain(by_webhook).collect();
    let failed = ways.iter().filter_map(|way| way.as_ref().err());
    let failed: Vec<String> = failed.map(|error| runtime::error_chain(&**error)).collect();
    if !failed.is_empty() && failed.len() == ways.len() {
        return Err(failed.join("; ").into());
    }
    failed.iter().for_each(|why| tracing::warn!(target = %case.target, "people were told by one way only: {why}"));
    Ok(())
}

/// Sends a message to the address that is in a file.
fn post(file: &Path, message: &str) -> Result<(), Cause> {
    let address = fs::read_to_string(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    // All of it over standard input, since arguments can be seen by others.
    let text = |text: &str| text.trim().replace('\\', "\\\\").replace('"', "\\\"");
    let request = format!(
        "url = \"{}\"\nheader = \"Content-Type: application/json\"\ndata-binary = \"{}\"\n",
        text(&address),
        text(message)
    );
    let mut command = Command::new("curl");
    command.args(["--disable", "--fail", "--silent", "--output", "/dev/null", "--config", "-"]);
    run_with(&mut command, request.as_bytes())
}

fn run_with(command: &mut Command, input: &[u8]) -> Result<(), Cause> {
    command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin").current_dir("/");
    command.envs(crate::command::proxy_variables());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // A message fits into a pipe, so this does not wait for the program; one that does not read it may still succeed.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input));
    let ended = attend(&mut child);
    if ended.is_err() {
        let _ = child.kill();
        let _ = child.wait();
    }
    ended
}

fn attend(child: &mut Child) -> Result<(), Cause> {
    let bounds = Bounds::new(LIMIT, Cancel::default());
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("the program that tells people ended: {status}").into()),
            None => bounds.check()?,
        }
        std::thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use idunn_promotion::{Condition, Incident};

    #[test]
    fn people_are_told_when_one_way_reaches_them() {
        let opened = crate::service::now().unwrap();
        let incident = Incident { condition: Condition::Unresponsive, opened };
        let case = Case { target: "lantern".parse().unwrap(), incident, closed_at: None, told: false };
        for (program, told) in [("/bin/true", true), ("/bin/false", false), ("/nonexistent", false)] {
            let text = format!("command = [{program:?}]\nwebhook_file = \"/nonexistent\"");
            let whom: binding::Incidents = toml::from_str(&text).unwrap();
            assert_eq!(tell(&whom, &case).is_ok(), told, "{program}");
        }
    }
}
