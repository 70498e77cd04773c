//! The protocol through which a user in a binding's `deploy.users` has the daemon run a command of `idunn`.
//!
//! The client sends one [`Request`] on a Unix socket, and the daemon sends [`Reply`] messages. Each is a line of JSON. The
//! daemon builds the command line itself, so a request cannot name a file or another target.

use idunn_runtime::Name;
use serde::{Deserialize, Serialize};

/// Set for a delegated `idunn up`, which must not deploy the providers of its target.
pub(crate) const DELEGATED_VARIABLE: &str = "IDUNN_DELEGATED";

/// The longest time that a delegated command waits for its deployment, in seconds.
pub(crate) const MAX_WAIT_SECONDS: u64 = 3600;
const MAX_LOG_KIBIBYTES: usize = 4096;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Request {
    pub(crate) target: Name,
    pub(crate) action: Action,
}

/// A rollback is not among these, because the earlier release would start with the grants of its earlier binding.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    Up { again: bool, wait: Wait },
    Restart(Wait),
    Status { as_json: bool },
    Logs { only_build: bool, only_service: bool, max_kibibytes: usize },
}

/// How long a command waits for its result, in seconds. With `None`, it only queues its request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Wait(pub(crate) Option<u64>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Output(String),
    /// The last message.
    Exit {
        code: u8,
        errors: String,
    },
}

impl Request {
    /// Returns the arguments of `idunn` that perform the request for `user`.
    pub(crate) fn arguments(&self, user: &str) -> Vec<String> {
        let change = |subcommand: &str, Wait(seconds): Wait| {
            let wait = seconds.map_or("--no-wait".to_owned(), |seconds| {
                format!("--timeout-seconds={}", seconds.min(MAX_WAIT_SECONDS))
            });
            vec![subcommand.to_owned(), wait, format!("--requested-by={user}")]
        };
        let flag = |is_set: bool, name: &str| Vec::from_iter(is_set.then(|| name.to_owned()));
        let mut arguments = match self.action {
            Action::Up { again, wait } => [change("up", wait), flag(again, "--again")].concat(),
            Action::Restart(wait) => change("restart", wait),
            Action::Status { as_json } => [vec!["status".to_owned()], flag(as_json, "--output=json")].concat(),
            Action::Logs { only_build, only_service, max_kibibytes } => {
                let limit = format!("--most={}", max_kibibytes.min(MAX_LOG_KIBIBYTES));
                [vec!["logs".to_owned(), limit], flag(only_build, "--build"), flag(only_service, "--service")].concat()
            }
        };
        arguments.extend(["--".to_owned(), self.target.to_string()]);
        arguments
    }
}
