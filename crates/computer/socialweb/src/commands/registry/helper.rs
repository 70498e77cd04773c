//! Implements Docker's credential helper protocol, which Podman and skopeo also use.
//!
//! The helper never reveals the login's session token. It returns a registry token that ends with the session, and
//! caches it in the login's directory.

use super::tokens::{self, TokenRequest};
use super::{host, is_host_of};
use crate::arguments::registry::HelperOperation;
use crate::output::write_line;
use crate::platform;
use crate::program::PROGRAM;
use crate::remote::{Login, LoginStore, Session, printable};
use anyhow::{Context, Result, bail};
use atproto::Secret;
use durable_files::{AtomicFile, Durability, remove_if_exists};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs;
use std::io::{self, Read};
use std::process::ExitCode;
use std::time::Duration;

/// Clients compare the output with this text, and continue without a credential.
const NOT_FOUND: &str = "credentials not found in native keychain";
const CACHE_FILE: &str = "registry-token.json";
const TOKEN_NAME: &str = "credential helper";
const TOKEN_TTL_SECS: u32 = 24 * 3600;
/// A token is replaced after this time, so that a push that starts with it has hours left.
const RENEWAL_AGE: Duration = Duration::from_secs(18 * 3600);
const MAX_INPUT_BYTES: u64 = 64 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CachedToken {
    id: String,
    token: Secret,
    /// Computed from the local clock, so clock skew does not matter.
    renew_at: Timestamp,
}

/// Answers one request. The protocol reports errors on standard output.
pub(super) async fn run(store: &LoginStore, operation: HelperOperation) -> Result<ExitCode> {
    match answer(store, operation).await {
        Ok(response) => response.map_or(Ok(()), |json| write_line(&json.to_string())).map(|()| ExitCode::SUCCESS),
        Err(error) => write_line(&printable(&format!("{error:#}"))).map(|()| ExitCode::FAILURE),
    }
}

async fn answer(store: &LoginStore, operation: HelperOperation) -> Result<Option<Value>> {
    match operation {
        HelperOperation::Get => {
            let server = read_input()?;
            let login = find_login(store, &server)?;
            let user_name = login.account().to_owned();
            let token = valid_token(store, login).await?;
            Ok(Some(json!({"ServerURL": server, "Username": user_name, "Secret": token.expose()})))
        }
        HelperOperation::List => {
            Ok(Some(store.list()?.iter().map(|login| (host(&login.gateway), login.account())).collect()))
        }
        HelperOperation::Store => {
            // `docker login` stores the credential that it has just received from `get`.
            let credential: Value = serde_json::from_str(&read_input()?).ok().context("the input is not JSON")?;
            let login = find_login(store, credential["ServerURL"].as_str().unwrap_or_default());
            let cached = login.ok().and_then(|login| read_cache(store, &login));
            if cached.is_none_or(|cached| credential["Secret"] != cached.token.expose()) {
                bail!(
                    "this registry uses the login of `{PROGRAM} login`; to use another token, remove the \
                     registry from `credHelpers` in Docker's config.json"
                );
            }
            Ok(None)
        }
        HelperOperation::Erase => {
            let login = find_login(store, &read_input()?)?;
            remove_if_exists(&store.directory(&login.gateway).join(CACHE_FILE))?;
            Ok(None)
        }
    }
}

fn read_input() -> Result<String> {
    Ok(io::read_to_string(io::stdin().take(MAX_INPUT_BYTES)).context("cannot read the request")?.trim().to_owned())
}

/// `server` is a host, or a URL with that host.
fn find_login(store: &LoginStore, server: &str) -> Result<Login> {
    let without_scheme = server.split_once("://").map_or(server, |(_, rest)| rest);
    let host = without_scheme.split('/').next().unwrap_or_default();
    store.list()?.into_iter().find(|login| is_host_of(&login.gateway, host)).context(NOT_FOUND)
}

/// Returns the cached token if the gateway still lists it, and otherwise a new one.
async fn valid_token(store: &LoginStore, login: Login) -> Result<Secret> {
    let directory = store.directory(&login.gateway);
    // Clients run several helpers at once, which would each create a token.
    let _lock = platform::lock_directory(&directory).with_context(|| format!("cannot lock {}", directory.display()))?;
    let is_for_selected_account =
        |cached: &CachedToken| gateway_protocol::selected_account(cached.token.expose()) == login.owner();
    let cached = read_cache(store, &login)
        .filter(|cached| Timestamp::now() < cached.renew_at && is_for_selected_account(cached));
    let session = Session::new(login)?;
    if let Some(cached) = cached
        && tokens::list(&session).await?.iter().any(|token| token.id == cached.id)
    {
        return Ok(cached.token);
    }
    let request = TokenRequest {
        name: TOKEN_NAME.into(),
        pull_only: false,
        ttl_seconds: TOKEN_TTL_SECS,
        ends_with_session: true,
    };
    let created = tokens::create(&session, &request).await?;
    let cached = CachedToken { id: created.details.id, token: created.token, renew_at: Timestamp::now() + RENEWAL_AGE };
    let file = directory.join(CACHE_FILE);
    let written = AtomicFile::new(&file).durability(Durability::Content).write(json!(cached).to_string());
    written.with_context(|| format!("cannot write {}", file.display()))?;
    Ok(cached.token)
}

fn read_cache(store: &LoginStore, login: &Login) -> Option<CachedToken> {
    serde_json::from_slice(&fs::read(store.directory(&login.gateway).join(CACHE_FILE)).ok()?).ok()
}
