//! The `token` commands, which give pipelines limited access to an account.

use super::target::{self, Change};
use crate::arguments::remote::RemoteFlags;
use crate::arguments::token::{Action, CreateOptions, TokenCommand, TokenOptions};
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::{Connection, Session, account_name, gateway_nsid, printable};
use anyhow::{Context, Result, ensure};
use atproto::xrpc::Call;
use atproto::{Did, Secret};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::ops::RangeInclusive;
use std::process::ExitCode;

const LIFETIME_SECS: RangeInclusive<u32> = 60..=366 * 86_400;
const MAX_OIDC_TOKEN_BYTES: u64 = 32 << 10;

/// A token or a rule, as the gateway describes it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Token {
    id: String,
    name: String,
    actions: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    opens: Vec<String>,
    clusters: Vec<String>,
    fork_sources: Vec<String>,
    images: Vec<String>,
    created_at: Timestamp,
    expires_at: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    oidc: Option<Rule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    audience: Option<String>,
    /// Only a listed token has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    author: Option<Author>,
    /// Only a new rule has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// Only a new token has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<Secret>,
}

/// The owner or the member who has created a token or set the webhook.
#[derive(Serialize, Deserialize)]
pub(super) struct Author {
    did: Did,
    #[serde(skip_serializing_if = "Option::is_none")]
    handle: Option<String>,
    #[serde(default)]
    removed: bool,
}

impl Author {
    pub(super) fn describe(&self) -> String {
        let name = self.handle.as_deref().unwrap_or(account_name(&self.did, None));
        if self.removed { format!("{name} (removed)") } else { name.to_owned() }
    }
}

#[derive(Serialize, Deserialize)]
struct Rule {
    issuer: String,
    claims: BTreeMap<String, String>,
}

/// Runs `token`.
pub(crate) async fn run(paths: &Paths, output: Format, options: TokenOptions) -> Result<ExitCode> {
    let TokenOptions { target: flags, command } = options;
    let session = |change| target::connect(paths, &flags, change);
    match command {
        TokenCommand::Create(options) => create(output, &session(Change::Account).await?, *options).await?,
        TokenCommand::List => {
            let tokens = list(&session(Change::None).await?).await?;
            output.print(&tokens, || printable(&render(&tokens)))?;
        }
        TokenCommand::Revoke { token } => revoke(output, &session(Change::Account).await?, &token).await?,
        TokenCommand::Exchange => exchange(output, &flags.remote).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn create(output: Format, session: &Session, options: CreateOptions) -> Result<()> {
    ensure!(LIFETIME_SECS.contains(&options.lifetime), "--lifetime must be from 1m to 366d");
    let (opens, actions): (Vec<Action>, Vec<Action>) = options.actions.iter().partition(|action| action.is_opening());
    let mut input = json!({
        "name": options.name,
        "actions": actions,
        "opens": opens,
        "clusters": options.clusters,
        "forkSources": options.fork_sources,
        "images": options.images,
        "ttlSeconds": options.lifetime,
    });
    if let Some(issuer) = options.oidc_issuer {
        let claims: BTreeMap<String, String> = options.oidc_claims.iter().cloned().collect();
        ensure!(
            claims.len() == options.oidc_claims.len(),
            "--oidc-claim names a claim twice; create a rule for each value"
        );
        input["oidc"] = json!(Rule { issuer, claims });
    }
    let created: Token = session.call(&Call::procedure(&gateway_nsid("createToken")).json(&input)).await?;
    for warning in &created.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    let expires_at = created.expires_at;
    output.print(&created, || match &created.token {
        Some(secret) => {
            eprintln!("This token is shown only once, and expires at {expires_at:.0}. Store it as SOCIALWEB_TOKEN.");
            printable(secret.expose())
        }
        None => {
            eprintln!(
                "The rule expires at {expires_at:.0}. The pipeline must request its OIDC token for this audience:"
            );
            printable(created.audience.as_deref().unwrap_or_default())
        }
    })
}

async fn list(session: &Session) -> Result<Vec<Token>> {
    #[derive(Deserialize)]
    struct List {
        tokens: Vec<Token>,
    }
    Ok(session.call::<List>(&Call::query(&gateway_nsid("listTokens"))).await?.tokens)
}

async fn revoke(output: Format, session: &Session, selector: &str) -> Result<()> {
    let tokens = list(session).await?;
    let token = tokens.iter().find(|token| token.id == selector || token.name == selector);
    let token = token.with_context(|| format!("there is no token {selector}; see `token list`"))?;
    session.call::<Value>(&Call::procedure(&gateway_nsid("revokeToken")).json(&json!({"id": token.id}))).await?;
    output.print(token, || format!("revoked the token {selector}"))
}

async fn exchange(output: Format, remote: &RemoteFlags) -> Result<()> {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Exchanged {
        token: Secret,
        expires_at: Timestamp,
    }
    let gateway = remote.selected_gateway()?.context("set SOCIALWEB_GATEWAY, or pass --gateway")?;
    let mut token = String::new();
    std::io::stdin().take(MAX_OIDC_TOKEN_BYTES).read_to_string(&mut token).context("cannot read the OIDC token")?;
    ensure!(!token.trim().is_empty(), "standard input has no OIDC token; check that the job may request one");
    let call = Call::procedure(&gateway_nsid("exchangeOidcToken")).json(&json!({"token": token}));
    let exchanged: Exchanged = Connection::new(&gateway, None)?.call(&call).await?;
    output.print(&exchanged, || printable(exchanged.token.expose()))
}

fn render(tokens: &[Token]) -> String {
    if tokens.is_empty() {
        return format!("no tokens; create one with `{PROGRAM} token create NAME`");
    }
    let join = |items: &[String]| if items.is_empty() { "-".to_owned() } else { items.join(",") };
    let row = |token: &Token| {
        let allowed = [token.actions.as_slice(), &token.opens].concat();
        let rights = [&allowed, &token.clusters, &token.fork_sources, &token.images].map(|items| join(items));
        let mut row = vec![token.id.clone(), token.name.clone()];
        row.extend(rights);
        row.push(format!("{:.0}", token.expires_at));
        row.push(token.author.as_ref().map_or_else(|| "-".to_owned(), Author::describe));
        row
    };
    let headings = ["ID", "NAME", "ALLOWS", "CLUSTERS", "FORKS", "IMAGES", "EXPIRES", "AUTHOR"];
    let mut text = table(&headings, &tokens.iter().map(row).collect::<Vec<_>>());
    for token in tokens {
        if let (Some(Rule { issuer, claims }), Some(audience)) = (&token.oidc, &token.audience) {
            let claims: Vec<String> = claims.iter().map(|(name, value)| format!("{name}={value}")).collect();
            text.push_str(&format!("\n{} accepts iss={issuer} aud={audience} {}", token.name, claims.join(" ")));
        }
    }
    text
}
