//! Rents a VM with the `rental` library, runs a command in it, and releases it.
//!
//! It uses the account `first.test` of the development environment:
//!
//! ```sh
//! socialweb-computer dev up && eval "$(socialweb-computer dev env)"
//! cargo run -p socialweb-computer --example rent_vm -- 'uname -a'
//! ```

use anyhow::{Context, Result, ensure};
use atproto::{Did, HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions, Secret, Url};
use market::{Contracts, DriverOptions, Repository, Source};
use rental::ssh::{self, Progress};
use rental::{Phase, Rentals, Request};
use runtime::{Shutdown, TaskSet};
use std::sync::Arc;
use std::time::Duration;

const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<()> {
    let command = std::env::args().nth(1).context("pass the command to run in the VM")?;
    let mut tasks = TaskSet::new(Shutdown::new());
    // The endpoint dials bidders and VMs. Its guard admits public addresses, and the development relay on loopback.
    let options = links::Options { guard: Some(atproto::Network::LOOPBACK.into()), ..Default::default() };
    let endpoint = links::Endpoint::bind(links::SecretKey::generate(), options).await?;
    let (rentals, owner) = start_requester(&endpoint, &mut tasks).await?;

    let mut request = Request::new("example");
    request.memory = Some("512M".into());
    let id = rentals.request(&owner, request, Vec::new()).await?.id;
    let result = tokio::select! {
        result = run(&rentals, &endpoint, &id, &command) => result,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };

    // The release continues in the background, so the tasks must run until it has finished.
    rentals.release(&id).await?;
    let released = rentals.wait_for(&id, |_| !rentals.needs_repository(&owner));
    tokio::time::timeout(RELEASE_TIMEOUT, released).await.context("the release has not finished")?;
    endpoint.close().await;
    result
}

async fn start_requester(endpoint: &links::Endpoint, tasks: &mut TaskSet) -> Result<(Rentals, Did)> {
    let variable = |name: &str| std::env::var(name).with_context(|| format!("{name} is not set; see `dev env`"));
    let url = |name: &str| anyhow::Ok(variable(name)?.parse::<Url>()?);
    let handles = HandleResolution::Service(url("SOCIALWEB_DEV_PDS")?);
    let options = ResolverOptions::new(url("SOCIALWEB_DEV_PLC")?, handles);
    let resolver = Resolver::new(HttpClient::new(HttpOptions::loopback()), options);
    let owner = resolver.resolve(&"first.test".parse()?).await?.did;
    let password = Secret::new(variable("SOCIALWEB_DEV_PASSWORD")?);

    // Contracts are API objects. With `store::Embedded` instead of this store, rentals would survive a restart.
    let store = Arc::new(store::Memory::new(Default::default()));
    let vault = Arc::new(vault::Embedded::new(store.clone()));
    let kinds = [apimachinery::builtin::definitions(), market::definitions()].concat();
    let server = apiserver::ServerBuilder::open(store, kinds, |_| Vec::new(), Default::default(), Default::default());
    let groups = vec![apimachinery::auth::GROUP_MASTERS.to_owned()];
    let user = apimachinery::auth::UserInfo { name: "example".into(), groups, ..Default::default() };
    let transport = Arc::new(server.await?.build().local(user));
    let client = controller_runtime::Client::new(transport, apiserver::request::ROOT_CLUSTER);

    let relay = url("SOCIALWEB_DEV_RELAY")?;
    let role = market::Requester {
        accounts: Arc::new(Repository::password(resolver.clone(), owner.clone(), password)),
        vault: vault.clone(),
        options: Default::default(),
        relays: vec![relay.clone()],
        bidders: Vec::new(),
    };
    let options = DriverOptions { sources: vec![Source::Firehose(relay)], public_url: None };
    let contracts =
        Contracts::open(role, market::Network::new(resolver, Some(endpoint.clone())), client, options).await?;
    contracts.start(tasks);
    Ok((Rentals::start(contracts, vault, Default::default(), tasks).await?, owner))
}

/// Waits for the VM, and copies the command's output to standard output.
async fn run(rentals: &Rentals, endpoint: &links::Endpoint, id: &str, command: &str) -> Result<()> {
    let mut progress = Progress::default();
    let ready = rentals.wait_for(id, |rental| {
        progress.update(rental).iter().for_each(|line| eprintln!("{line}"));
        rental.phase >= Phase::Ready
    });
    let rental = ready.await.context("the rental has been deleted")?;
    ensure!(rental.is_active(), ssh::describe_end(&rental));

    let connection = ssh::connect(endpoint, &rental, rentals.ssh_key(id).await?.expose()).await?;
    let mut channel = connection.channel_open_session().await?;
    channel.exec(true, command).await?;
    channel.eof().await?;
    while let Some(message) = channel.wait().await {
        match message {
            russh::ChannelMsg::Data { data } => print!("{}", String::from_utf8_lossy(&data)),
            russh::ChannelMsg::ExitStatus { exit_status } => eprintln!("The command exited with {exit_status}"),
            _ => {}
        }
    }
    Ok(())
}
