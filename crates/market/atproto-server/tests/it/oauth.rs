//! The OAuth client against the local PDS. The tests read the callback URL and never request it.
//!
//! `SCOPE` allows creating note records, and requesting tokens for one method of other services. Tests change private
//! session fields by editing their JSON form.

use crate::*;
use atproto::http::Request;
use atproto::oauth::schedule::{ClientKind, Lifetimes};
use atproto::oauth::{
    BoxError, CallbackParams, Client, ClientConfig, Error, MemorySessionStore, PendingAuthorization, Session,
    SessionStore,
};
use atproto::{Curve, SigningKey};
use atproto_server::submit_sign_in_form;
use axum::routing::get;
use axum::{Json, Router};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const SCOPE: &str = "atproto repo:com.example.note?action=create rpc:com.example.ping?aud=*";

fn loopback_client(fixture: &Fixture, store: Arc<MemorySessionStore>) -> Client {
    let config = ClientConfig::loopback(fixture.network.relay_url().join("callback").unwrap(), SCOPE).unwrap();
    Client::new(config, fixture.network.resolver(), store)
}

/// Starts a sign-in for `HANDLE`, and submits the form as `username`.
async fn approve(client: &Client, username: &str) -> (PendingAuthorization, CallbackParams) {
    let (url, pending) = client.authorize(&HANDLE.parse().unwrap()).await.unwrap();
    let callback = submit_sign_in_form(&http_client(), &url, username, PASSWORD).await.unwrap();
    (serde_json::from_value(json!(pending)).unwrap(), CallbackParams::from_query(callback.query().unwrap()).unwrap())
}

async fn sign_in(client: &Client) -> Session {
    let (pending, params) = approve(client, HANDLE).await;
    client.callback(pending, &params).await.unwrap()
}

pub(crate) async fn signed_in(fixture: &Fixture) -> (Client, Session) {
    let client = loopback_client(fixture, Arc::default());
    (client.clone(), sign_in(&client).await)
}

pub(crate) async fn write(client: &Client, did: &Did, method: &str, collection: &str) -> Result<Value, Error> {
    let input = json!({"repo": did, "collection": collection, "rkey": atproto::Tid::now(), "record": {}});
    client.call(did, &Call::procedure(&format!("com.atproto.repo.{method}")).json(&input)).await
}

#[tokio::test]
async fn scopes_are_enforced() {
    let fixture = Fixture::new().await;
    let (client, Session { did, scope, .. }) = signed_in(&fixture).await;
    assert_eq!((&did, scope.as_str()), (&fixture.did, SCOPE));
    write(&client, &did, "createRecord", NOTES).await.unwrap();
    client.service_token(&did, "did:web:a.test#service", "com.example.ping").await.unwrap();
    for (method, collection) in
        [("putRecord", NOTES), ("deleteRecord", NOTES), ("createRecord", "a.b.c"), ("uploadBlob", NOTES)]
    {
        assert_error(write(&client, &did, method, collection).await, "ScopeMissingError");
    }
    assert_error(client.service_token(&did, "did:web:a.test", "com.example.other").await, "ScopeMissingError");
}

#[tokio::test]
async fn concurrent_calls_share_one_refresh() {
    let (fixture, store) = (Fixture::new().await, Arc::<MemorySessionStore>::default());
    let client = loopback_client(&fixture, store.clone());
    // First the client considers the token expired, then the server rejects it.
    for (field, value) in [("refresh_at", json!(0)), ("access_token", json!("rejected"))] {
        let mut stale = json!(sign_in(&client).await);
        stale[field] = value;
        store.save(&serde_json::from_value(stale.clone()).unwrap()).await.unwrap();
        // The server would end the session if it saw the refresh token twice.
        futures_util::future::try_join_all((0..8).map(|_| write(&client, &fixture.did, "createRecord", NOTES)))
            .await
            .unwrap();
        assert_ne!(json!(client.session(&fixture.did).await.unwrap())["refresh_token"], stale["refresh_token"]);
    }
}

#[derive(Default)]
struct FailingStore {
    sessions: MemorySessionStore,
    fails_next_save: AtomicBool,
}

#[async_trait::async_trait]
impl SessionStore for FailingStore {
    async fn load(&self, did: &Did) -> Result<Option<Session>, BoxError> {
        self.sessions.load(did).await
    }

    async fn save(&self, session: &Session) -> Result<(), BoxError> {
        if self.fails_next_save.swap(false, Ordering::Relaxed) {
            return Err("the disk is full".into());
        }
        self.sessions.save(session).await
    }

    async fn delete(&self, did: &Did) -> Result<(), BoxError> {
        self.sessions.delete(did).await
    }
}

#[tokio::test]
async fn new_tokens_survive_a_short_failure_of_the_store() {
    let (fixture, store) = (Fixture::new().await, Arc::<FailingStore>::default());
    let config = loopback_client(&fixture, Arc::default()).config().clone();
    let client = Client::new(config, fixture.network.resolver(), store.clone());
    let session = sign_in(&client).await;
    store.fails_next_save.store(true, Ordering::Relaxed);
    client.refresh(&session).await.unwrap();

    // The server would end the session if it saw the first refresh token again.
    client.refresh(&client.session(&fixture.did).await.unwrap()).await.unwrap();
    write(&client, &fixture.did, "createRecord", NOTES).await.unwrap();
}

#[tokio::test]
async fn revocation_ends_a_session_but_a_failed_request_does_not() {
    let (fixture, store) = (Fixture::new().await, Arc::<MemorySessionStore>::default());
    let client = loopback_client(&fixture, store.clone());
    let session = sign_in(&client).await;
    let unreachable = atproto::ResolverOptions::new(
        mocks::http(Router::new().fallback(axum::http::StatusCode::SERVICE_UNAVAILABLE)).await,
        atproto::HandleResolution::Service(session.pds.clone()),
    );
    let offline =
        Client::new(client.config().clone(), atproto::Resolver::new(http_client(), unreachable), store.clone());
    assert_error(offline.refresh(&session).await, "503");
    write(&client, &fixture.did, "createRecord", NOTES).await.unwrap();

    client.revoke(&fixture.did).await.unwrap();
    assert_error(client.session(&fixture.did).await, "sign in again");
    store.save(&session).await.unwrap();
    assert_error(write(&client, &fixture.did, "createRecord", NOTES).await, "sign in again");
    assert!(store.load(&fixture.did).await.unwrap().is_none());
}

#[tokio::test]
async fn refreshing_does_not_extend_the_session_of_a_public_client() {
    let (fixture, lifetime) = (Fixture::new().await, std::time::Duration::from_secs(3));
    let confidential = Lifetimes::reference(ClientKind::Confidential);
    fixture.network.set_session_lifetimes(Lifetimes::new(lifetime, lifetime), confidential);
    let (client, first) = signed_in(&fixture).await;
    let refresh_until_refused = async {
        let mut session = first.clone();
        loop {
            match client.refresh(&session).await {
                Ok(refreshed) => session = refreshed,
                Err(error) => return error,
            }
            assert_eq!(session.schedule().ends_at(), first.schedule().ends_at());
            tokio::time::sleep(lifetime / 10).await;
        }
    };
    let error = tokio::time::timeout(lifetime * 10, refresh_until_refused).await.unwrap();
    assert!(matches!(error, Error::SignInRequired(_)), "{error}");
}

#[tokio::test]
async fn mismatched_and_replayed_callbacks_are_refused() {
    let fixture = Fixture::new().await;
    let client = loopback_client(&fixture, Arc::default());
    fixture.network.ensure_account("second.test", PASSWORD).await.unwrap();
    let (other, other_params) = approve(&client, "second.test").await;
    assert_error(client.callback(other, &other_params).await, "different account");

    let (pending, params) = approve(&client, HANDLE).await;
    assert_error(client.callback(pending.clone(), &other_params).await, "another sign-in");
    for iss in [None, Some("https://other.test".into())] {
        assert_error(
            client.callback(pending.clone(), &CallbackParams { iss, ..params.clone() }).await,
            "another authorization server",
        );
    }
    let mut expired = pending.clone();
    expired.expires_at = 0;
    assert_error(client.callback(expired, &params).await, "expired");
    client.callback(pending.clone(), &params).await.unwrap();
    assert_error(client.callback(pending, &params).await, "invalid_grant");
    assert_error(write(&client, &fixture.did, "createRecord", NOTES).await, "sign in again");
}

#[tokio::test]
async fn a_code_needs_its_verifier_and_dpop_key() {
    let fixture = Fixture::new().await;
    let client = loopback_client(&fixture, Arc::default());
    for (pointer, expected) in [("/code_verifier", "code_challenge"), ("/binding/dpop_key", "another client, key")] {
        let (pending, params) = approve(&client, HANDLE).await;
        let mut altered = json!(pending);
        *altered.pointer_mut(pointer).unwrap() = json!(SigningKey::generate(Curve::P256));
        assert_error(client.callback(serde_json::from_value(altered).unwrap(), &params).await, expected);
    }
}

#[tokio::test]
async fn debug_output_has_no_secrets() {
    let fixture = Fixture::new().await;
    let (client, session) = signed_in(&fixture).await;
    let (pending, params) = approve(&client, HANDLE).await;
    let (debug, session) = (format!("{session:?} {pending:?} {params:?}"), json!(session));
    for value in [
        &session["access_token"],
        &session["refresh_token"],
        &session["binding"]["dpop_key"],
        &json!(pending)["code_verifier"],
        &json!(params.code),
    ] {
        assert!(!debug.contains(value.as_str().unwrap()), "{debug}");
    }
}

#[tokio::test]
async fn the_form_escapes_input_and_can_be_cancelled() {
    let fixture = Fixture::new().await;
    let client = loopback_client(&fixture, Arc::default());
    let (url, pending) = client.authorize(&HANDLE.parse().unwrap()).await.unwrap();
    assert_error(submit_sign_in_form(&http_client(), &url, HANDLE, "wrong").await, "401");
    let submit = async |decision| {
        http_client().send(Request::form(url.clone(), &[("username", "\"><b>"), ("decision", decision)])).await.unwrap()
    };
    let page = String::from_utf8(submit("approve").await.body.into()).unwrap();
    assert!(page.contains("&quot;&gt;&lt;b&gt;") && page.contains(NOTES) && page.contains("incorrect"), "{page}");
    let callback: Url = submit("deny").await.header("location").unwrap().parse().unwrap();
    assert_error(
        client.callback(pending, &CallbackParams::from_query(callback.query().unwrap()).unwrap()).await,
        "declined",
    );
    assert_error(submit_sign_in_form(&http_client(), &url, HANDLE, PASSWORD).await, "400");
}

#[tokio::test]
async fn a_hosted_client_must_match_its_metadata() {
    let id: Url = "https://app.test/client.json".parse().unwrap();
    let [key, other_key] = [Curve::P256; 2].map(SigningKey::generate);
    let config = |redirect, scope, key: &SigningKey| {
        ClientConfig::hosted(id.clone(), id.join(redirect).unwrap(), scope, "App", key.clone()).unwrap()
    };
    let published = config("callback", SCOPE, &key);
    let http = mocks::https(&["app.test"], Router::new().route("/client.json", get(Json(published.metadata())))).await;
    let fixture = Fixture::with_options(Options { http, ..Options::for_tests() }).await;
    let new_client = |config| Client::new(config, fixture.network.resolver(), Arc::new(MemorySessionStore::default()));
    let client = new_client(published);
    assert_eq!(client.refresh(&sign_in(&client).await).await.unwrap().did, fixture.did);
    for (config, expected) in [
        (config("callback", SCOPE, &other_key), "invalid_client"),
        (config("elsewhere", SCOPE, &key), "redirect_uri"),
        (config("callback", "atproto repo:*", &key), "invalid_scope"),
    ] {
        assert_error(new_client(config).authorize(&HANDLE.parse().unwrap()).await, expected);
    }
}
