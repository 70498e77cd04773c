//! The responses about accounts that are deactivated, taken down, deleted or migrated.

use crate::*;
use atproto_server::AccountState;

async fn read_note(url: &Url, did: &Did) -> Result<Value, xrpc::Error> {
    query(&client(url), "repo.getRecord", &[("repo", did.as_str()), ("collection", NOTES), ("rkey", "a")]).await
}

#[tokio::test]
async fn an_inactive_account_is_not_served_until_it_is_restored() {
    let fixture = Fixture::new().await;
    let Fixture { network, did, pds } = &fixture;
    fixture.write("putRecord", json!({"rkey": "a"})).await.unwrap();
    let params = [("did", did.as_str())];
    for (state, status, sync_error, write_error) in [
        (AccountState::Deactivated, Some("deactivated"), "RepoDeactivated", "AccountDeactivated, HTTP 401"),
        (AccountState::TakenDown, Some("takendown"), "RepoTakendown", "AccountTakedown, HTTP 401"),
        (AccountState::Deleted, None, "RepoNotFound", "ExpiredToken"),
    ] {
        network.set_account_state(did, state).await.unwrap();
        assert_error(read_note(network.pds_url(), did).await, "InvalidRequest, HTTP 400");
        assert_error(query(pds, "sync.getLatestCommit", &params).await, sync_error);
        assert_error(fixture.write("putRecord", json!({"rkey": "b"})).await, write_error);
        let output = query(pds, "sync.getRepoStatus", &params).await;
        match status {
            Some(status) => assert!(output.is_ok_and(|output| output["active"] == false && output["status"] == status)),
            None => assert_error(output, "RepoNotFound"),
        }
        assert!(network.resolver().resolve_did(did).await.is_ok());
    }
    network.set_account_state(did, AccountState::Active).await.unwrap();
    read_note(network.pds_url(), did).await.unwrap();
    fixture.write("putRecord", json!({"rkey": "b"})).await.unwrap();
}

#[tokio::test]
async fn a_migrated_account_is_served_by_the_other_pds() {
    let old = Fixture::new().await;
    old.write("putRecord", json!({"rkey": "a"})).await.unwrap();
    let target = LocalNetwork::in_memory(Options::for_tests()).await.unwrap();
    old.network.migrate_account(&old.did, &target).await.unwrap();
    assert_error(read_note(old.network.pds_url(), &old.did).await, "RecordNotFound");
    assert_eq!(old.network.resolver().resolve_did(&old.did).await.unwrap().pds().as_ref(), Some(target.pds_url()));
    read_note(target.pds_url(), &old.did).await.unwrap();
    let new = Fixture::with_network(target).await;
    assert_eq!(new.did, old.did);
    new.write("putRecord", json!({"rkey": "b"})).await.unwrap();
}
