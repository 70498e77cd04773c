use crate::{GatewaySpec, Kind, Root, Runtime, SignIn, names};
use controller_runtime::{Client, DeleteOptions, FakeApi, Patch};
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use std::sync::Arc;
use test_support::WAIT_TIMEOUT;

/// A process whose flags admit one account.
struct Replica {
    runtime: Runtime,
    client: Client,
    tasks: TaskSet,
}

impl Replica {
    fn declare(client: &Client, account: &str) -> Self {
        let sign_in = SignIn { accounts: vec![account.parse().unwrap()], ..SignIn::default() };
        let root = GatewaySpec { sign_in: Some(sign_in), ..GatewaySpec::default() };
        let runtime = Runtime::new(vec![Root::Gateway(root)], None);
        Self { runtime, client: client.clone(), tasks: TaskSet::new(Shutdown::new()) }
    }

    async fn start(client: &Client, account: &str) -> Self {
        let mut replica = Self::declare(client, account);
        replica.runtime.observe(client.clone(), &mut replica.tasks).await.unwrap();
        replica
    }

    /// Runs the controller until the result is passed to [`resign`].
    async fn lead(&self) -> TaskSet {
        let mut tasks = TaskSet::new(Shutdown::new());
        self.runtime.attach(self.client.clone(), &mut tasks).await;
        tasks
    }

    fn account(&self) -> Value {
        self.runtime.roots()[0].to_json()["signIn"]["accounts"][0].take()
    }

    async fn wait_for_account(&self, expected: &str) {
        let mut state = self.runtime.0.state.subscribe();
        while self.account() != expected {
            tokio::time::timeout(WAIT_TIMEOUT, state.changed()).await.expect(expected).unwrap();
        }
    }
}

async fn resign(tasks: TaskSet) {
    tasks.shutdown().trigger();
    tasks.join(WAIT_TIMEOUT).await.unwrap();
}

async fn edit(client: &Client, spec: Value) {
    client.dynamic(Kind::Gateway.api_kind()).patch("", "gateway", &Patch::Merge(json!({"spec": spec}))).await.unwrap();
}

fn root_client() -> Client {
    Client::new(Arc::new(FakeApi::default()), "root")
}

#[tokio::test]
async fn a_follower_applies_edits_and_keeps_them_when_it_leads() {
    let client = root_client();
    let (first, second) = (Replica::start(&client, "flag.test").await, Replica::start(&client, "flag.test").await);
    let leadership = first.lead().await;
    let link = second.runtime.component(names::GATEWAY).unwrap().link_to(names::VAULT);
    assert!(link.check().is_ok() && !second.runtime.component(names::NODES).unwrap().spec().suspend);

    edit(&client, json!({"signIn": {"accounts": ["edit.test"]}, "disabledLinks": ["gateway-to-vault"]})).await;
    second.wait_for_account("edit.test").await;
    assert!(link.check().is_err());

    // The root is deleted while there is no leader.
    resign(leadership).await;
    client.dynamic(Kind::Gateway.api_kind()).delete("", "gateway", &DeleteOptions::default()).await.unwrap();
    let _leadership = second.lead().await;
    assert_eq!(Replica::start(&client, "flag.test").await.account(), "edit.test");

    // The former leader follows again. Removing the policy restores the flags.
    edit(&client, json!({"signIn": {"accounts": ["later.test"]}})).await;
    first.wait_for_account("later.test").await;
    edit(&client, json!({"signIn": null})).await;
    first.wait_for_account("flag.test").await;
}

#[tokio::test]
async fn a_failover_does_not_restore_older_flags() {
    let client = root_client();
    let old = Replica::start(&client, "old.test").await;
    resign(old.lead().await).await;

    let new = Replica::start(&client, "new.test").await;
    assert_eq!(new.account(), "old.test");
    resign(new.lead().await).await;
    old.wait_for_account("new.test").await;
    let _leadership = old.lead().await;
    assert_eq!(old.account(), "new.test");
}

#[tokio::test]
async fn a_sole_process_merges_its_flags_before_it_attaches() {
    let client = root_client();
    resign(Replica::declare(&client, "flag.test").lead().await).await;
    edit(&client, json!({"signIn": {"accounts": ["edit.test"]}})).await;
    for (flag, expected) in [("flag.test", "edit.test"), ("changed.test", "changed.test")] {
        let process = Replica::declare(&client, flag);
        process.runtime.load(client.clone()).await.unwrap();
        assert_eq!(process.account(), expected);
    }
}

#[tokio::test]
async fn a_suspended_component_is_reported_once_applied_and_outlasts_its_root() {
    let client = root_client();
    let mut leader = Replica::start(&client, "flag.test").await;
    let leadership = leader.lead().await;
    let nodes = leader.runtime.component(names::NODES).unwrap();
    let proceed = Shutdown::new();
    let task_proceed = proceed.clone();
    nodes.follow(&mut leader.tasks, move |spec| {
        let proceed = task_proceed.clone();
        async move {
            if spec.suspend {
                proceed.triggered().await;
            }
            Ok(())
        }
    });
    edit(&client, json!({"components": {"nodes": {"suspend": true}}, "signIn": {"accounts": ["edit.test"]}})).await;
    leader.wait_for_account("edit.test").await;
    assert_eq!(nodes.applied_spec(), None);
    proceed.trigger();
    let mut state = leader.runtime.0.state.subscribe();
    tokio::time::timeout(WAIT_TIMEOUT, state.wait_for(|state| state.is_settled())).await.unwrap().unwrap();
    assert!(nodes.applied_spec().unwrap().suspend);

    let follower = Replica::start(&client, "flag.test").await;
    resign(leadership).await;
    client.dynamic(Kind::Gateway.api_kind()).delete("", "gateway", &DeleteOptions::default()).await.unwrap();
    resign(follower.lead().await).await;
    let restarted = Replica::declare(&client, "changed.test");
    resign(restarted.lead().await).await;
    assert!(restarted.runtime.component(names::NODES).unwrap().spec().suspend);
}
