//! Tests this project's AT Protocol client and servers against the reference implementation from npm.
//!
//! A *PDS* hosts accounts and their repositories of signed JSON records. The *PLC directory* resolves permanent account
//! IDs (*DIDs*), and a *tombstone* deactivates one. A *relay* verifies the commits of a PDS and republishes them on an
//! event stream, the *firehose*. `LocalNetwork` runs this project's servers, and `ReferenceNetwork` runs the official
//! ones.

use anyhow::{Result, bail};
use atproto::event_stream::{Frame, Subscription};
use atproto::http::origin;
use atproto::oauth::{self, CallbackParams, ClientConfig, MemorySessionStore, SessionStore};
use atproto::service_auth::{Verifier, VerifierOptions};
use atproto::xrpc::{self, Call};
use atproto::{AtIdentifier, Did, ResolveError};
use atproto_server::{LocalNetwork, Options};
use e2e::interop::{ReferenceNetwork, run_script};
use serde_json::{Value, json};
use std::sync::Arc;

const HANDLE: &str = "account1.test";
const NOTE_COLLECTION: &str = "com.example.note";

/// Builds a `createRecord` or `deleteRecord` call for the note with this number.
fn note_call(method: &str, did: &Did, number: u32) -> Call {
    let input =
        json!({"repo": did, "collection": NOTE_COLLECTION, "rkey": number.to_string(), "record": {"number": number}});
    Call::procedure(&format!("com.atproto.repo.{method}")).json(&input)
}

// The tests use a multi-threaded runtime, so that the local network keeps running while they wait for a script.
#[tokio::test(flavor = "multi_thread")]
async fn reference_libraries_verify_the_local_network() -> Result<()> {
    // Registration is open, because the script creates its own account.
    let network = LocalNetwork::in_memory(Options { open_registration: true, ..Options::for_tests() }).await?;
    let [plc, pds, relay] = [network.plc_url(), network.pds_url(), network.relay_url()].map(origin);
    let output = run_script("verify-repository.ts", &json!({"plcUrl": plc, "pdsUrl": pds, "relayUrl": relay}))?;
    assert_eq!(output, "verified 46 records\n");

    let did = network.ensure_account(HANDLE, "password").await?.did;
    let input = json!({"plcUrl": plc, "pdsUrl": pds, "did": did, "handle": HANDLE, "password": "password"});
    assert_eq!(run_script("verify-identity.ts", &input)?, format!("verified {did}\n"));
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_relay_verifies_the_commits_of_the_reference_pds() -> Result<()> {
        let local = LocalNetwork::in_memory(Options::for_tests()).await?;
        let reference = ReferenceNetwork::start_with_directory(&[HANDLE], local.plc_url())?;
        let (did, pds) = (&reference.accounts[0].did, reference.client(&reference.accounts[0]));
        let relay = xrpc::Client::new(reference.resolver().http().clone(), local.relay_url().clone());
        let mut firehose = Subscription::open(&relay, &Call::query("com.atproto.sync.subscribeRepos")).await?;
        let mut next_event_kind = async || match tokio::time::timeout(e2e::WAIT_TIMEOUT, firehose.next()).await?? {
            Some(Frame::Message { kind, .. }) => Ok(kind),
            other => bail!("unexpected frame: {other:?}"),
        };
        let crawl_request = json!({"hostname": reference.pds_url.authority()});
        relay.call::<()>(&Call::procedure("com.atproto.sync.requestCrawl").json(&crawl_request)).await?;
        for kind in ["#identity", "#account", "#commit", "#sync"] {
            assert_eq!(next_event_kind().await?, kind);
        }
        let list_repos = Call::query("com.atproto.sync.listReposByCollection").param("collection", NOTE_COLLECTION);
        for (method, expected_repos) in [("createRecord", json!([{"did": did}])), ("deleteRecord", json!([]))] {
            for number in 0..20 {
                pds.call::<Value>(&note_call(method, did, number)).await?;
                assert_eq!(next_event_kind().await?, "#commit", "{method} {number}");
            }
            assert_eq!(relay.call::<Value>(&list_repos).await?["repos"], expected_repos);
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_client_signs_in_on_the_reference_pds() -> Result<()> {
        let mut network = ReferenceNetwork::start(&[HANDLE])?;
        let (account, resolver) = (network.accounts[0].clone(), network.resolver());
        let did = &account.did;
        assert_eq!(resolver.resolve(&did.clone().into()).await?.handle.as_ref(), Some(&account.handle));
        for unknown in ["unknown.test", "did:plc:aaaaaaaaaaaaaaaaaaaaaaaa"] {
            assert_eq!(resolver.resolve(&unknown.parse()?).await, Err(ResolveError::NotFound(unknown.into())));
        }

        // The redirect URI is never requested.
        let scope = "atproto repo:com.example.note?action=create rpc:com.example.ping?aud=*";
        let store = Arc::new(MemorySessionStore::default());
        let client = oauth::Client::new(
            ClientConfig::loopback(network.plc_url.join("callback")?, scope)?,
            resolver.clone(),
            store.clone(),
        );
        let (url, pending) = client.authorize(&AtIdentifier::from_input(" @Account1.Test ")?).await?;
        let params = CallbackParams::from_query(account.approve(&url).await?.query().unwrap_or_default())?;
        let session = client.refresh(&client.callback(pending, &params).await?).await?;
        assert_eq!((&session.did, session.scope.as_str()), (did, scope));
        client.call::<Value>(did, &note_call("createRecord", did, 1)).await?;
        let error = client.call::<Value>(did, &note_call("deleteRecord", did, 1)).await.unwrap_err();
        assert!(error.to_string().contains("ScopeMissingError"), "{error}");

        let token = client.service_token(did, "did:web:service.test", "com.example.ping").await?;
        let verifier = Verifier::new(resolver.clone(), VerifierOptions::new(vec!["did:web:service.test".into()]));
        assert_eq!(verifier.verify(token.expose(), "com.example.ping").await?.iss, *did);

        // Revoke the session, then put it back in the local store. The next call can then fail only if the server has
        // revoked it too.
        client.revoke(did).await?;
        store.save(&session).await.unwrap();
        assert_eq!(
            client.call::<Value>(did, &note_call("createRecord", did, 2)).await,
            Err(oauth::Error::SignInRequired(did.clone()))
        );

        network.tombstone(did)?;
        assert_eq!(resolver.refresh_did(did).await, Err(ResolveError::Tombstoned(did.clone())));
        Ok(())
    }
}
