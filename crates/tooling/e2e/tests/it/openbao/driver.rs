//! The KV driver and its logins, used as a library.

use super::*;
use e2e::gateway::block_on;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use vault::{Expected, Vault};
use vault_openbao::{Error, KvVault, Login, RemoteOptions, Source};

fn token_options(bao: &OpenBao, token: &str) -> Result<RemoteOptions> {
    let file = bao.directory().join("token");
    fs::write(&file, token)?;
    let mut options = RemoteOptions::new(&bao.cli.url, Login::Token { file });
    options.ca_file.clone_from(&bao.cli.ca_file);
    options.allow_http = bao.cli.ca_file.is_none();
    Ok(options)
}

fn connect(options: RemoteOptions) -> Result<vault_openbao::OpenBao, Error> {
    block_on(vault_openbao::OpenBao::connect(&Source::Remote(options), WAIT_TIMEOUT))
}

fn vault_at(backend: &vault_openbao::OpenBao, path: &str) -> KvVault {
    backend.vault(path.parse().expect("the path is valid"))
}

fn create_token(bao: &OpenBao) -> Result<String> {
    bao.cli.write("sys/policies/acl/socialweb", &json!({"policy": POLICY}))?;
    string(&bao.cli.run("token create -policy=socialweb -ttl=1h")?["auth"]["client_token"])
}

#[test]
fn deletions_destroy_values_and_failures_do_not_look_like_deletions() -> Result<()> {
    let bao = OpenBao::start()?;
    let backend = connect(token_options(&bao, &bao.cli.token)?)?;
    let vault = vault_at(&backend, "secret/app");
    let version = block_on(vault.put("a", b"value", Expected::Absent))?;
    block_on(vault.put("a..b./c.", b"kept", Expected::Absent))?;
    assert!(block_on(vault.delete("a", Expected::Any))?);
    let versions = || anyhow::Ok(bao.cli.run("read secret/metadata/app/secrets/a")?["data"]["versions"].take());
    assert_eq!(versions()?["1"]["destroyed"], true);

    assert_eq!(block_on(vault.purge(Duration::from_secs(3600)))?, 0);
    assert_eq!(block_on(vault.purge(Duration::ZERO))?, 1);
    assert!(versions().unwrap_err().to_string().contains("No value found"));
    assert!(block_on(vault.put("a", b"again", Expected::Absent))? > version);
    assert_eq!(block_on(vault.list("a"))?, ["a", "a..b./c."]);

    let failure = |vault: &KvVault| block_on(vault.get("a")).unwrap_err().to_string();
    bao.cli.run("kv delete secret/app/secrets/a")?;
    assert!(failure(&vault).contains("bao kv undelete"));
    assert!(failure(&vault_at(&backend, "unmounted/app")).contains("no handler for route"));
    bao.seal()?;
    assert!(failure(&vault).contains("sealed"));
    assert_eq!(block_on(vault.list("")), Err(Error::Sealed.into()));
    Ok(())
}

#[test]
fn tokens_are_verified_renewed_and_replaced() -> Result<()> {
    let bao = OpenBao::start_with_tls()?;
    let token = create_token(&bao)?;
    let mut without_ca = token_options(&bao, &token)?;
    without_ca.ca_file = None;
    assert!(matches!(connect(without_ca).err(), Some(Error::Untrusted(_))));
    assert!(matches!(connect(token_options(&bao, "wrong")?).err(), Some(Error::Unauthenticated(_))));
    assert!(matches!(connect(token_options(&bao, "two\nlines")?).err(), Some(Error::Invalid(_))));

    // Shorten the token's remaining lifetime to less than half, so that it is due for renewal.
    let backend = connect(token_options(&bao, &token)?)?;
    bao.cli.run(&format!("token renew -increment=10m {token}"))?;
    let vault = vault_at(&backend, "secret/socialweb");
    let monitored = vault.clone();
    let monitor = block_on(async { Some(runtime::spawn(async move { backend.monitor(monitored).await })) });
    until("the token's renewal", WAIT_TIMEOUT, || {
        Ok(bao.cli.run(&format!("token lookup {token}"))?["data"]["ttl"].as_u64() > Some(1800))
    })?;
    monitor.inspect(|monitor| monitor.abort());
    bao.cli.run(&format!("token revoke {token}"))?;
    fs::write(bao.directory().join("token"), create_token(&bao)?)?;
    block_on(vault.put("a", b"value", Expected::Absent))?;

    approle_flags(&bao)?;
    let mut options = token_options(&bao, "")?;
    let file = bao.directory().join("secret-id");
    options.login = Login::AppRole { mount: "approle".into(), role_id: "the-role".into(), file };
    let vault = vault_at(&connect(options)?, "secret/socialweb");
    bao.cli.run("token revoke -mode=path auth/approle")?;
    assert_eq!(block_on(vault.list(""))?, ["a"]);
    Ok(())
}

/// Forwards to `bao` like a standby that lags: after a write, it returns the entry's previous state and empty lists.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn lagging_proxy(bao: &OpenBao, lag: Duration) -> Result<atproto::Url> {
    use atproto::http::Request;
    use axum::http::{Method, StatusCode, Uri};
    type Reply = (StatusCode, axum::body::Bytes);
    let stale = Arc::new(parking_lot::Mutex::new(None::<(std::time::Instant, Uri, Reply)>));
    let (origin, token) = (bao.cli.url.clone(), bao.cli.token.clone());
    let forward = move |method: Method, uri: Uri, body: axum::body::Bytes| async move {
        let url: atproto::Url = format!("{origin}{uri}").parse().expect("the URL is valid");
        let send = async |request: Request| -> Reply {
            let request = request.header(axum::http::header::AUTHORIZATION, format!("Bearer {token}"));
            let response = e2e::gateway::http_client().send(request).await.expect("OpenBao responds");
            (response.status, response.body)
        };
        if method == Method::POST {
            let previous = send(Request::get(url.clone())).await;
            let reply = send(Request::post(url, "application/json", body)).await;
            if uri.path().contains("/data/") && reply.0.is_success() {
                *stale.lock() = Some((std::time::Instant::now(), uri, previous));
            }
            return reply;
        }
        let lagging = stale.lock().clone().filter(|(written_at, ..)| written_at.elapsed() < lag);
        match lagging {
            Some((_, written, previous)) if written == uri => previous,
            Some(_) if uri.path().contains("/metadata/") => (StatusCode::NOT_FOUND, r#"{"errors":[]}"#.into()),
            _ => send(Request::new(method, url)).await,
        }
    };
    let listener = atproto_server::Listener::loopback(0).await?;
    runtime::spawn(axum::serve(listener.socket, axum::Router::new().fallback(forward)).into_future());
    Ok(listener.url)
}

#[test]
fn a_lagging_standby_does_not_hide_a_write() -> Result<()> {
    let bao = OpenBao::start()?;
    let proxy = block_on(lagging_proxy(&bao, Duration::from_millis(200)))?;
    let login = token_options(&bao, &bao.cli.token)?.login;
    let mut options = RemoteOptions::new(&atproto::http::origin(&proxy), login);
    options.allow_http = true;
    let vault = vault_at(&connect(options)?, "secret/app");
    block_on(async {
        let first = vault.put("session", b"first", Expected::Absent).await?;
        assert_eq!(vault.list("").await?, ["session"]);
        vault.put("session", b"second", Expected::Version(first)).await?;
        assert_eq!(vault.get("session").await?.context("the secret is missing")?.value.expose(), b"second");
        assert!(vault.delete("session", Expected::Any).await?);
        assert!(vault.get("session").await?.is_none());
        Ok(())
    })
}

mod long {
    use super::*;

    #[test]
    fn one_conformance_suite_passes_on_both_drivers() -> Result<()> {
        let embedded = async || Arc::new(vault::Embedded::new(Arc::new(store::Memory::default()))) as Arc<dyn Vault>;
        block_on(vault::conformance::run(embedded))?;

        let bao = OpenBao::start()?;
        let (backend, cases) = (connect(token_options(&bao, &create_token(&bao)?)?)?, AtomicUsize::new(0));
        let openbao = async || {
            let path = format!("secret/socialweb/{}", cases.fetch_add(1, Ordering::Relaxed));
            Arc::new(vault_at(&backend, &path)) as Arc<dyn Vault>
        };
        Ok(block_on(vault::conformance::run(openbao))?)
    }
}
