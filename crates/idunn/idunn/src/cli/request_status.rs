//! `idunn status --command ID`: the status of one request, such as a deployment or a restart.

use super::{CommandError, Context, Result, follow, parse_name, print};
use crate::daemon::LiveStatus;
use idunn_promotion::Transaction;
use idunn_runtime::{Digest, Name};
use serde::Serialize;
use std::fmt::Write as _;

/// The JSON output.
#[derive(Serialize)]
struct RequestStatus {
    id: Name,
    target: Name,
    /// `queued`, `running` or `finished`.
    state: &'static str,
    /// The phase or the outcome, as text that follows the ID.
    description: String,
    release: Option<Digest>,
    /// The conditions that block the target, until the request has finished.
    waiting: Vec<String>,
}

pub(super) fn print_request(ctx: &Context, id: &str, as_json: bool) -> Result<u8> {
    let status = find(ctx, &parse_name(id)?)?;
    if as_json {
        print(&(serde_json::to_string_pretty(&status).map_err(std::io::Error::from)? + "\n"))?;
        return Ok(0);
    }
    let mut text = format!("{} {}\n", status.id, status.description);
    if let Some(release) = status.release {
        let _ = writeln!(text, "release {release}");
    }
    for condition in &status.waiting {
        let _ = writeln!(text, "waiting on: {condition}");
    }
    print(&text)?;
    Ok(0)
}

fn find(ctx: &Context, id: &Name) -> Result<RequestStatus> {
    // Read the targets first, because a finished request moves from its target to the history.
    let listing = ctx.state_store.targets()?;
    for state in listing.records.values() {
        let transaction = state.transactions().find(|transaction| transaction.id == *id);
        if transaction.is_none() && !state.queue.iter().any(|request| request.id == *id) {
            continue;
        }
        let mut status = describe(ctx, id, &state.target, transaction);
        if transaction.is_some_and(|transaction| transaction.outcome.is_some()) {
            return Ok(status);
        }
        if ctx.daemon_is_running() {
            let live = LiveStatus::of(&ctx.paths.live(&state.target), state);
            status.waiting.extend(live.waiting.iter().map(|waiting| waiting.description.clone()));
            status.waiting.extend(live.observation_errors.iter().cloned());
        } else {
            status.waiting.push("the daemon; start `idunn serve`".to_owned());
        }
        return Ok(status);
    }
    let history = ctx.history.list()?;
    if let Some(entry) = history.iter().rfind(|entry| entry.transaction.id == *id) {
        return Ok(describe(ctx, id, &entry.target, Some(&entry.transaction)));
    }
    let hint = if listing.unreadable.is_empty() {
        "`idunn status TARGET` lists the recent ones"
    } else {
        "some records are unreadable, see `idunn doctor`"
    };
    Err(CommandError::Other(format!("found no request with the ID {id}: {hint}")))
}

/// A queued request has no transaction yet.
fn describe(ctx: &Context, id: &Name, target: &Name, transaction: Option<&Transaction>) -> RequestStatus {
    let (state, description) = match transaction {
        None => ("queued", "is queued".to_owned()),
        Some(finished) if finished.outcome.is_some() => ("finished", follow::describe_outcome(ctx, finished)),
        Some(running) => ("running", follow::describe_phase(running.phase).to_owned()),
    };
    let release = transaction.and_then(|transaction| Some(transaction.release?.id));
    RequestStatus { id: id.clone(), target: target.clone(), state, description, release, waiting: Vec::new() }
}
