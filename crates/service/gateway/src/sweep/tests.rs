//! Runs the periodic work of two replicas on one vault, and counts their reads.

use super::credentials;
use crate::members::{Grant, GrantedCluster, Membership};
use crate::service::Gateway;
use crate::sessions::{SessionKind, Sessions, account_key};
use crate::{Account, AccountDirectory, Limits, Options, Result, tokens};
use api::account::{Denial, MemberRole, ROOT};
use api::{Cluster, Workspace};
use async_trait::async_trait;
use atproto::oauth::SessionStore as _;
use atproto::{Curve, Did, HandleResolution, ResolverOptions, SigningKey, Url};
use controller_runtime::{Client, FakeApi};
use runtime::Shutdown;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use transport::owners::testing::Replicas;
use vault::Vault;
use vault::testing::{Reads, TestVault};

const LEADER: &str = "leader";
const FOLLOWER: &str = "follower";
/// The tests make no request: their tokens are not due.
const UNUSED_URL: &str = "https://gateway.test";

pub(crate) struct FakeDirectory {
    root: Client,
    cached_dids: Vec<Did>,
    /// The next list of clusters is empty, as it is just before a restore publishes them.
    is_restoring: AtomicBool,
}

#[async_trait]
impl AccountDirectory for FakeDirectory {
    async fn account(&self, did: &Did) -> Result<Option<Account>> {
        let workspace: Option<Workspace> = self.root.get("", &account_key(did)).await?;
        Ok(workspace.map(|_| account(did)))
    }

    async fn owned_account_dids(&self) -> Result<Vec<Did>> {
        Ok(self.cached_dids.clone())
    }

    async fn denial(&self, _: &Did) -> Result<Option<Denial>> {
        Ok(None)
    }

    fn root_client(&self) -> Client {
        self.root.clone()
    }

    fn workspace_client(&self, account: &Account) -> Client {
        if self.is_restoring.swap(false, Ordering::Relaxed) {
            return self.root.cluster("empty");
        }
        self.root.cluster(account_key(&account.did))
    }

    async fn all_clusters(&self, _: &Account) -> Result<Vec<Cluster>> {
        Ok(Vec::new())
    }
}

pub(crate) fn did(number: usize) -> Did {
    format!("did:web:user{number}.test").parse().unwrap()
}

fn account(did: &Did) -> Account {
    Account { did: did.clone(), handle: None, uid: String::new(), session_epoch: String::new(), deleting: false }
}

pub(crate) struct Fixture {
    root: Client,
    replicas: Replicas,
    vault: Arc<TestVault>,
    sessions: Sessions,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let inner = vault::Embedded::new(Arc::new(store::Memory::new(Default::default())));
        let vault = Arc::new(TestVault::new(inner));
        let replicas = Replicas::default();
        replicas.assign(ROOT, LEADER);
        let root = Client::new(Arc::new(FakeApi::default()), ROOT);
        Self { root, replicas, sessions: Sessions::new(vault.clone()), vault }
    }

    pub(crate) async fn gateway(&self, replica: &str, cached_dids: Vec<Did>) -> Arc<Gateway<FakeDirectory>> {
        let url: Url = UNUSED_URL.parse().unwrap();
        let mut options = Options::new(url.clone(), ResolverOptions::new(url.clone(), HandleResolution::Service(url)));
        options.policy.anyone = true;
        options.owners = Some(self.replicas.replica(replica));
        let directory =
            Arc::new(FakeDirectory { root: self.root.clone(), cached_dids, is_restoring: AtomicBool::new(false) });
        Arc::new(Gateway::new(directory, self.vault.clone(), options, Shutdown::new()).await.unwrap())
    }

    /// Creates an account with a valid session, a member and OAuth tokens. Its ID is its key.
    async fn add_account(&self, did: &Did, replica: &str) {
        let mut workspace = Workspace::for_account(did.as_str());
        workspace.spec.cluster = Some(account_key(did));
        self.root.create(&workspace).await.unwrap();
        self.replicas.assign(&account_key(did), replica);
        self.add_session(did, Limits::default().cli_session_lifetime).await;
        self.add_member(did).await;
        self.add_tokens(did).await;
    }

    async fn add_session(&self, did: &Did, lifetime: Duration) {
        let limits = Limits { cli_session_lifetime: lifetime, ..Limits::default() };
        self.sessions.create(&account(did), SessionKind::Cli, &limits).await.unwrap();
    }

    /// Makes `did:web:member.test` an administrator.
    pub(crate) async fn add_member(&self, owner: &Did) {
        let grant = Grant {
            role: MemberRole::Admin,
            cluster: None,
            created_at: jiff::Timestamp::now(),
            created_by: None,
            has_earlier_author: false,
        };
        let membership = Membership {
            id: String::new(),
            owner: owner.clone(),
            owner_epoch: String::new(),
            member: "did:web:member.test".parse().unwrap(),
            handle: None,
            grants: vec![grant],
        };
        self.sessions.save_membership(&membership).await.unwrap();
    }

    async fn add_tokens(&self, did: &Did) {
        let server = json!({
            "issuer": UNUSED_URL,
            "authorization_endpoint": UNUSED_URL,
            "pushed_authorization_request_endpoint": UNUSED_URL,
            "token_endpoint": UNUSED_URL,
        });
        let tokens = json!({
            "did": did,
            "pds": UNUSED_URL,
            "scope": "atproto repo:*",
            "binding": {"server": server, "client_id": UNUSED_URL, "dpop_key": SigningKey::generate(Curve::P256)},
            "access_token": "token",
            "refreshed_at": atproto::jwt::now(),
        });
        self.sessions.save(&serde_json::from_value(tokens).unwrap()).await.unwrap();
    }

    /// Runs each periodic task that uses the vault once, and returns the reads of the vault.
    async fn run(&self, gateway: &Arc<Gateway<FakeDirectory>>) -> Reads {
        self.vault.take_reads();
        credentials::sweep(gateway, &mut BTreeSet::new()).await.unwrap();
        tokens::refresh_owned(gateway).await.unwrap();
        self.vault.take_reads()
    }
}

#[tokio::test]
async fn the_reads_of_a_follower_do_not_grow_with_other_accounts() {
    let fixture = Fixture::new();
    fixture.add_account(&did(0), FOLLOWER).await;
    let follower = fixture.gateway(FOLLOWER, vec![did(0)]).await;
    let reads = fixture.run(&follower).await;
    assert!(reads.gets > 0);

    for number in 1..=64 {
        fixture.add_account(&did(number), LEADER).await;
    }
    assert_eq!(fixture.run(&follower).await, reads);
}

#[tokio::test]
async fn the_leader_lists_the_entries_of_other_accounts_once_and_in_pages() {
    let fixture = Fixture::new();
    for number in 0..64 {
        fixture.add_account(&did(number), FOLLOWER).await;
    }
    let reads = fixture.run(&fixture.gateway(LEADER, Vec::new()).await).await;
    assert_eq!(reads.gets, 0);
    assert_eq!(reads.list_lengths.iter().sum::<usize>(), 3 * 64);
    assert!(reads.list_lengths.iter().all(|length| *length <= 16), "{reads:?}");
}

#[tokio::test]
async fn the_leader_skips_its_accounts_without_entries() {
    let fixture = Fixture::new();
    let leader = fixture.gateway(LEADER, (0..8).map(did).collect()).await;
    fixture.vault.take_reads();
    credentials::sweep(&leader, &mut BTreeSet::new()).await.unwrap();
    assert_eq!(fixture.vault.take_reads().gets, 0);
}

#[tokio::test]
async fn only_the_current_owner_deletes_an_expired_session() {
    let fixture = Fixture::new();
    fixture.add_account(&did(0), FOLLOWER).await;
    fixture.add_session(&did(0), Duration::ZERO).await;
    // The leader's cache still has the account, as it does directly after a move of the shard.
    for (replica, remaining) in [(LEADER, 2), (FOLLOWER, 1)] {
        fixture.run(&fixture.gateway(replica, vec![did(0)]).await).await;
        assert_eq!(fixture.sessions.list(&did(0)).await.unwrap().len(), remaining, "{replica}");
    }
}

#[tokio::test]
async fn an_account_that_the_cache_lacks_keeps_its_entries() {
    let fixture = Fixture::new();
    fixture.add_account(&did(0), LEADER).await;
    let leader = fixture.gateway(LEADER, Vec::new()).await;
    let paths = fixture.vault.list("").await.unwrap();
    fixture.run(&leader).await;
    assert_eq!(fixture.vault.list("").await.unwrap(), paths);
}

#[tokio::test]
async fn the_leader_deletes_the_entries_of_deleted_accounts() {
    let fixture = Fixture::new();
    fixture.add_session(&did(0), Limits::default().cli_session_lifetime).await;
    fixture.add_member(&did(1)).await;
    fixture.add_tokens(&did(2)).await;
    let leader = fixture.gateway(LEADER, Vec::new()).await;
    let mut signed_out = BTreeSet::new();

    // The tokens may belong to a sign-in that has not stored its session yet.
    credentials::sweep(&leader, &mut signed_out).await.unwrap();
    assert_eq!(fixture.sessions.account_keys("").await.unwrap(), BTreeSet::from([account_key(&did(2))]));
    credentials::sweep(&leader, &mut signed_out).await.unwrap();
    assert_eq!(fixture.sessions.account_keys("").await.unwrap(), BTreeSet::new());
}

#[tokio::test]
async fn a_cluster_that_returns_during_the_sweep_keeps_its_members() {
    let fixture = Fixture::new();
    fixture.add_account(&did(0), LEADER).await;
    let workspace = fixture.root.cluster(account_key(&did(0)));
    let returning: Cluster = workspace.create(&deploy::new_cluster("returning")).await.unwrap();
    let mut purged = deploy::new_cluster("purged");
    purged.metadata.uid = Some("purged".to_owned());
    let mut membership = fixture.sessions.members(&account(&did(0))).await.unwrap().remove(0);
    let grant = membership.grants.remove(0);
    for cluster in [&returning, &purged] {
        membership.grants.push(Grant { cluster: Some(GrantedCluster::of(cluster)), ..grant.clone() });
    }
    fixture.sessions.save_membership(&membership).await.unwrap();

    let leader = fixture.gateway(LEADER, vec![did(0)]).await;
    leader.control_plane.is_restoring.store(true, Ordering::Relaxed);
    credentials::sweep(&leader, &mut BTreeSet::new()).await.unwrap();
    let swept = fixture.sessions.members(&account(&did(0))).await.unwrap().remove(0);
    assert_eq!(swept.grants, membership.grants[..1]);
}

#[test]
fn each_account_key_is_in_exactly_one_page() {
    for (max_accounts, page_count) in [(0, 16), (100_000, 16), (1_000_000, 256), (usize::MAX, 4096)] {
        let prefixes = credentials::page_prefixes(max_accounts);
        assert_eq!(prefixes.len(), page_count);
        for key in ["0000", "00a0", "7c3e", "ffff"] {
            assert_eq!(prefixes.iter().filter(|prefix| key.starts_with(*prefix)).count(), 1, "{key} {max_accounts}");
        }
    }
}
