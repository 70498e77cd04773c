//! Runs a driver whose API server applies writes, but loses their responses.

use crate::network::Reads;
use crate::{Driver, DriverOptions, Inputs, Kind, Network, Object, Repository, Result, Role, Sharding};
use async_trait::async_trait;
use atproto::{Did, HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions};
use axum::body::Bytes;
use axum::http::{Method, Request, Response};
use controller_runtime::{Body, BoxError, Client, FakeApi, Transport};
use jiff::Timestamp;
use market_protocol::outbox::{Action, Outbox};
use market_protocol::{Facts, Message, MessageKind, Signer, StrongRef};
use runtime::{Shutdown, TaskSet};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "state";
const SHARD: u8 = 7;
/// Longer than the maximum backoff. The tests pause the clock.
const REPAIR_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
struct LossyApi {
    api: FakeApi,
    loses_responses: AtomicBool,
}

#[async_trait]
impl Transport for LossyApi {
    async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let is_write = *request.method() != Method::GET;
        // Unlike the market's kinds, the fake changes a status only through its subresource.
        if *request.method() == Method::PATCH {
            let path = format!("{}/status", request.uri().path());
            *request.uri_mut() = path.parse()?;
        }
        let response = self.api.send(request).await?;
        if is_write && response.status().is_success() && self.loses_responses.load(Ordering::SeqCst) {
            return Err("the connection was lost".into());
        }
        Ok(response)
    }
}

/// A role whose states are numbers. They have no RFP, so no worker advances them.
struct Numbers;

#[async_trait]
impl Role for Numbers {
    type State = u32;

    const KIND: Kind = Kind::Bid;
    const MESSAGES: [MessageKind; 3] = [MessageKind::Bid, MessageKind::Receipt, MessageKind::Event];
    const KEY_PURPOSE: &'static str = "test";
    const CONCURRENT_TRANSITIONS: usize = 1;

    fn single_account(&self) -> Option<&Did> {
        None
    }

    async fn signer(&self, _: &Did) -> Result<Signer> {
        unreachable!("no worker runs")
    }

    async fn repository(&self, _: &Did) -> Result<Repository> {
        unreachable!("no worker runs")
    }

    async fn control_vm(&self, _: &u32, _: &Action) -> Result<()> {
        unreachable!("no worker runs")
    }

    fn rfp(_: &u32) -> Option<&StrongRef> {
        None
    }

    fn outbox(_: &u32) -> &Outbox {
        unreachable!("no worker runs")
    }

    fn state_name(_: &Driver<Self>, _: &StrongRef) -> Option<String> {
        None
    }

    fn involves(_: &u32, _: &Did) -> bool {
        false
    }

    fn accepts_from_stranger(_: &Driver<Self>, _: &Message) -> bool {
        false
    }

    fn receive(_: Inputs<'_, Self>, _: &mut Option<Object<u32>>, _: &Message) -> Result<()> {
        Ok(())
    }

    fn reconcile(_: Inputs<'_, Self>, _: &mut u32) -> Option<Timestamp> {
        None
    }

    fn complete(_: Inputs<'_, Self>, _: &mut u32, _: u64, _: &Result<()>) -> Result<()> {
        Ok(())
    }

    fn is_finished(_: &Object<u32>) -> bool {
        false
    }
}

struct OneShard;

#[async_trait]
impl Sharding for OneShard {
    fn name(&self) -> &str {
        "replica"
    }

    async fn shard_of(&self, _: &Did) -> Result<u8> {
        Ok(SHARD)
    }

    async fn forward(&self, _: u8, _: Vec<u8>) -> Result<Vec<u8>> {
        unreachable!("no message arrives")
    }
}

async fn start(api: Arc<LossyApi>, tasks: &mut TaskSet) -> Driver<Numbers> {
    // The driver resolves no account, so it never contacts this directory.
    let options = ResolverOptions::new("https://plc.invalid".parse().unwrap(), HandleResolution::DnsAndHttps);
    let network = Network::new(Resolver::new(HttpClient::new(HttpOptions::default()), options), None);
    let client = Client::new(api, "root");
    let driver = Driver::open_sharded(Numbers, network, client, DriverOptions::default(), Arc::new(OneShard));
    driver.grow(BTreeSet::from([SHARD])).await.unwrap();
    driver.start(tasks);
    driver
}

async fn set(driver: &Driver<Numbers>, state: Option<u32>) -> Result<()> {
    let shard = driver.shard_annotation(&"did:web:a.test".parse().unwrap()).await?;
    let change = |_: &dyn Facts, object: &mut Option<Object<u32>>| {
        *object = state.map(|state| Object { name: NAME.into(), annotations: shard.iter().cloned().collect(), state });
    };
    driver.transition(NAME, Reads::new(driver.network()), change).await
}

async fn stored(driver: &Driver<Numbers>) -> Option<u32> {
    driver.table::<u32>(Numbers::KIND).get(NAME).await.unwrap().map(|object| object.state)
}

#[tokio::test(start_paused = true)]
async fn a_write_without_a_response_is_undone() {
    let api = Arc::new(LossyApi::default());
    let mut tasks = TaskSet::new(Shutdown::new());
    let driver = start(api.clone(), &mut tasks).await;
    for (acknowledged, lost) in [(None, Some(1)), (Some(1), Some(2)), (Some(1), None)] {
        set(&driver, acknowledged).await.unwrap();
        api.loses_responses.store(true, Ordering::SeqCst);
        assert!(set(&driver, lost).await.unwrap_err().is_retryable());
        api.loses_responses.store(false, Ordering::SeqCst);
        assert_eq!(stored(&driver).await, lost);

        sleep(REPAIR_TIME).await;
        assert_eq!(stored(&driver).await, acknowledged);
        assert_eq!(driver.get(NAME).map(|object| object.state), acknowledged);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_applied_after_the_repair_is_undone() {
    let api = Arc::new(LossyApi::default());
    let mut tasks = TaskSet::new(Shutdown::new());
    let driver = start(api.clone(), &mut tasks).await;
    set(&driver, Some(1)).await.unwrap();
    api.loses_responses.store(true, Ordering::SeqCst);
    assert!(set(&driver, Some(2)).await.unwrap_err().is_retryable());
    api.loses_responses.store(false, Ordering::SeqCst);
    sleep(REPAIR_TIME).await;

    let delayed = Object { state: 2, ..Arc::unwrap_or_clone(driver.get(NAME).unwrap()) };
    driver.table::<u32>(Numbers::KIND).put(&delayed).await.unwrap();
    assert_eq!(stored(&driver).await, Some(2));
    sleep(super::SECOND_REPAIR_DELAY).await;
    assert_eq!(stored(&driver).await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_state_whose_shard_has_moved_is_not_repaired() {
    let api = Arc::new(LossyApi::default());
    let mut tasks = TaskSet::new(Shutdown::new());
    let driver = start(api.clone(), &mut tasks).await;
    api.loses_responses.store(true, Ordering::SeqCst);
    assert!(set(&driver, Some(1)).await.unwrap_err().is_retryable());
    api.loses_responses.store(false, Ordering::SeqCst);
    driver.shrink(BTreeSet::new()).await;

    sleep(REPAIR_TIME).await;
    assert_eq!(stored(&driver).await, Some(1));
}
