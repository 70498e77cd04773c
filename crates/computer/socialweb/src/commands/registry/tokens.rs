//! The `registry token` commands, and the client for the gateway's token methods.

use crate::arguments::registry::TokenCommand;
use crate::output::{Format, table};
use crate::program::PROGRAM;
use crate::remote::{Session, gateway_nsid, printable};
use anyhow::{Result, bail, ensure};
use atproto::Secret;
use atproto::xrpc::Call;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::ops::RangeInclusive;

const LIFETIME_SECS: RangeInclusive<u32> = 60..=366 * 86_400;

/// The input of `createRegistryToken`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TokenRequest {
    pub(super) name: String,
    pub(super) pull_only: bool,
    pub(super) ttl_seconds: u32,
    pub(super) ends_with_session: bool,
}

/// A token without its secret.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Token {
    pub(super) id: String,
    name: String,
    pull_only: bool,
    ends_with_session: bool,
    created_at: Timestamp,
    expires_at: Timestamp,
}

/// The output of `createRegistryToken`.
#[derive(Serialize, Deserialize)]
pub(super) struct NewToken {
    #[serde(flatten)]
    pub(super) details: Token,
    pub(super) token: Secret,
    registry: String,
}

pub(super) async fn run(output: Format, session: &Session, command: TokenCommand) -> Result<()> {
    match command {
        TokenCommand::Create { name, pull_only, lifetime } => {
            ensure!(LIFETIME_SECS.contains(&lifetime), "--lifetime must be from 1m to 366d");
            let request = TokenRequest { name, pull_only, ttl_seconds: lifetime, ends_with_session: false };
            let created = create(session, &request).await?;
            if output == Format::Human {
                let registry = printable(&created.registry);
                let expires_at = created.details.expires_at;
                eprintln!(
                    "This token is shown only once, and expires at {expires_at:.0}. Pass it to `docker login \
                     {registry} --username token --password-stdin`."
                );
            }
            output.print(&created, || printable(created.token.expose()))
        }
        TokenCommand::List => {
            let tokens = list(session).await?;
            output.print(&tokens, || printable(&render(&tokens)))
        }
        TokenCommand::Revoke { token: selector } => {
            let mut tokens = list(session).await?;
            tokens.retain(|token| token.id == selector || token.name == selector);
            let token = match &tokens[..] {
                [] => bail!("there is no registry token {selector}; see `registry token list`"),
                [token] => token,
                _ => bail!("several tokens are named {selector}; pass the ID from `registry token list`"),
            };
            let call = Call::procedure(&gateway_nsid("revokeRegistryToken")).json(&json!({"id": token.id}));
            session.call::<Value>(&call).await?;
            output.print(token, || format!("revoked the token {selector}"))
        }
    }
}

pub(super) async fn create(session: &Session, request: &TokenRequest) -> Result<NewToken> {
    session.call(&Call::procedure(&gateway_nsid("createRegistryToken")).json(&json!(request))).await
}

pub(super) async fn list(session: &Session) -> Result<Vec<Token>> {
    #[derive(Deserialize)]
    struct List {
        tokens: Vec<Token>,
    }
    Ok(session.call::<List>(&Call::query(&gateway_nsid("listRegistryTokens"))).await?.tokens)
}

fn render(tokens: &[Token]) -> String {
    if tokens.is_empty() {
        return format!("no tokens; create one with `{PROGRAM} registry token create NAME`");
    }
    let row = |token: &Token| {
        let access = if token.pull_only { "pull" } else { "pull,push" };
        let earlier_end = if token.ends_with_session { " or at logout" } else { "" };
        vec![token.id.clone(), token.name.clone(), access.to_owned(), format!("{:.0}{earlier_end}", token.expires_at)]
    };
    table(&["ID", "NAME", "ACCESS", "EXPIRES"], &tokens.iter().map(row).collect::<Vec<_>>())
}
