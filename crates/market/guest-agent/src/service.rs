//! The long-running service of a plain VM.
//!
//! It always keeps a session with the bidder and reports the VM's address. The requester enables each further *feature*
//! with a JSON file in `/etc/socialweb-guest-agent`.

use crate::files::FileWatch;
use crate::{Agent, reporter};
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Half the lifetime of a login token.
const LOGIN_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// Starts the tasks of the service. They stop at the shutdown of `tasks`.
pub fn start_service(agent: &Agent, tasks: &mut TaskSet) {
    let mut service = Service { agent, tasks };
    service.task("login", stay_logged_in);
    service.task("address reporter", reporter::report_address);
    service.task("image reporter", reporter::report_image);
    service.task("secrets script", crate::secrets::updates::follow_without_config);
    service.task("relay forwarder", forward_relays);
    service.feature(market_protocol::guest_services::AGENT_FILE_NAME, crate::units::run_agent);
    service.feature(market_protocol::guest_services::ASSOCIATION_FILE_NAME, crate::nested_requester::run);
    service.feature(market_protocol::guest_secrets::CONFIG_FILE_NAME, crate::secrets::run);
    service.feature(market_protocol::terminal::CONFIG_FILE_NAME, crate::terminal::run);
    service.feature(market_protocol::tunnels::CONFIG_FILE_NAME, crate::tunnels::run);
}

struct Service<'a> {
    agent: &'a Agent,
    tasks: &'a mut TaskSet,
}

impl Service<'_> {
    /// Runs `run` until it returns `Ok`. After an error, it starts again with backoff.
    fn task<F>(&mut self, name: &str, run: impl Fn(Agent) -> F + Send + 'static)
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let (agent, shutdown) = (self.agent.clone(), self.tasks.shutdown().clone());
        self.tasks.spawn(name, TaskPolicy::Restart(BackoffOptions::default()), move || {
            let work = run(agent.clone());
            let shutdown = shutdown.clone();
            async move { shutdown.unless_triggered(work).await.unwrap_or(Ok(())) }
        });
    }

    /// Like [`Self::task`], but first waits for the configuration file `file_name`, and passes its content to `run`.
    ///
    /// For example, `service.feature("tunnels.json", crate::tunnels::run)` runs `async fn run(Agent, Config)`.
    fn feature<C, F>(&mut self, file_name: &'static str, run: fn(Agent, C) -> F)
    where
        C: DeserializeOwned + Send + 'static,
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.task(file_name, move |agent| async move {
            let config = wait_for_config(&agent, file_name).await?;
            run(agent, config).await
        });
    }
}

async fn wait_for_config<C: DeserializeOwned>(agent: &Agent, file_name: &str) -> Result<C, BoxError> {
    let mut file = FileWatch::new(agent.path(CONFIG_DIRECTORY).join(file_name))?;
    loop {
        match serde_json::from_slice(file.next().await?) {
            Ok(config) => return Ok(config),
            Err(error) => tracing::error!(%error, "{CONFIG_DIRECTORY}/{file_name} is invalid"),
        }
    }
}

/// Binds the host key, and keeps the login token in its file valid for other programs.
async fn stay_logged_in(agent: Agent) -> Result<(), BoxError> {
    loop {
        agent.control_plane().log_in().await?;
        tokio::time::sleep(LOGIN_INTERVAL).await;
    }
}

/// Makes link relays on the host's loopback interface reachable for all programs in the guest.
async fn forward_relays(agent: Agent) -> Result<(), BoxError> {
    let _forwarders = agent.forward_loopback(agent.link_relays()?.iter().map(|relay| &**relay));
    std::future::pending().await
}
