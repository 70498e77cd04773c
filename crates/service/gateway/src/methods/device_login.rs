//! Command-line login, modelled on the OAuth device flow (RFC 8628).
//!
//! The command line holds a secret device code. The user approves the short user code that is derived from it.
//!
//! These are methods of the public API (the gateway). A user has a permanent ID (`did`) and a user name (`handle`).

use super::{AnonymousCall, Call, datetime, omit_nulls};
use crate::auth::Caller;
use crate::pending::LOGIN_TIMEOUT;
use crate::service::Gateway;
use crate::sessions::SessionKind;
use crate::{Error, ErrorKind, Result, sign_in};
use atproto::{AtIdentifier, Did, Handle, Secret};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::net::IpAddr;

/// Has no vowels or digits, so that a code spells no word and has no ambiguous characters.
const CODE_ALPHABET: &[u8] = b"BCDFGHJKLMNPQRSTVWXZ";
const CODE_LENGTH: usize = 8;
const POLL_INTERVAL_SECS: u32 = 1;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceLogin {
    device_code: Secret,
    /// The only account that can approve the login. If the command named none, the approval sets it.
    did: Option<Did>,
    handle: Option<Handle>,
    address: IpAddr,
    created_at: Timestamp,
    decision: Option<Decision>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum Decision {
    Approved { token: Secret, expires_at: Timestamp },
    Declined,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Approval {
    user_code: String,
    approve: Option<bool>,
}

fn derive_user_code(device_code: &Secret) -> String {
    let letter = |byte: &u8| char::from(CODE_ALPHABET[usize::from(*byte) % CODE_ALPHABET.len()]);
    normalize(&atproto::sha256(device_code.expose())[..CODE_LENGTH].iter().map(letter).collect::<String>())
}

/// Converts a typed code to the form `BCDF-GHJK`.
fn normalize(typed: &str) -> String {
    let mut code = typed.to_ascii_uppercase();
    code.retain(|character| character.is_ascii_alphanumeric());
    code.insert(code.len() / 2, '-');
    code
}

fn not_found() -> Error {
    ErrorKind::LoginNotFound.with("the code is wrong, has expired or is for another account; start the login again")
}

/// `startDeviceLogin`.
pub(crate) async fn start(AnonymousCall { gateway, address, input }: AnonymousCall) -> Result<Value> {
    #[derive(Deserialize)]
    struct Login {
        handle: Option<String>,
    }
    let Login { handle: typed } = input.parse()?;
    let (did, handle) = find_account(&gateway, address, typed.as_deref()).await?;
    let device_code = Secret::new(atproto::random_token());
    let user_code = derive_user_code(&device_code);
    let mut url = gateway.default_site().url("/device");
    url.query_pairs_mut().append_pair("code", &user_code);
    if let Some(did) = did.as_ref().filter(|did| did.is_atproto_account()) {
        url.query_pairs_mut().append_pair("handle", handle.as_ref().map_or(did.as_str(), Handle::as_str));
    }
    let login = DeviceLogin {
        device_code: device_code.clone(),
        did,
        handle,
        address,
        created_at: Timestamp::now(),
        decision: None,
    };
    gateway.device_logins.insert(&user_code, address, login).await?;
    Ok(json!({
        "deviceCode": device_code,
        "userCode": user_code,
        "verificationUrl": url,
        "expiresIn": LOGIN_TIMEOUT.as_secs(),
        "interval": POLL_INTERVAL_SECS,
    }))
}

/// Returns the account that the command named. Only a sign-in tells whether an issuer's person is admitted.
async fn find_account(
    gateway: &Gateway,
    address: IpAddr,
    typed: Option<&str>,
) -> Result<(Option<Did>, Option<Handle>)> {
    let Some(typed) = typed else { return Ok((None, None)) };
    if let Ok(AtIdentifier::Did(did)) = AtIdentifier::from_input(typed)
        && !did.is_atproto_account()
    {
        return Ok((Some(did), None));
    }
    let identity = sign_in::resolve_login(gateway, address, typed).await?;
    Ok((Some(identity.did), identity.handle))
}

async fn undecided_login(caller: &Caller, user_code: &str) -> Result<DeviceLogin> {
    let login = caller.gateway.device_logins.get(user_code).await?;
    let is_for_caller = |login: &DeviceLogin| login.did.as_ref().is_none_or(|did| *did == caller.account.did);
    login.filter(|login| is_for_caller(login) && login.decision.is_none()).ok_or_else(not_found)
}

/// `getDeviceLogin`.
pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    let user_code = normalize(&input.parse::<Approval>()?.user_code);
    let login = undecided_login(&caller, &user_code).await?;
    Ok(omit_nulls(json!({
        "userCode": user_code,
        "did": caller.account.did,
        "handle": login.handle,
        "address": login.address,
        "createdAt": datetime(login.created_at),
    })))
}

/// `approveDeviceLogin`. The session is created here and not at the next poll. A revocation between the two calls
/// therefore ends it too.
pub(crate) async fn approve(Call { caller, input }: Call) -> Result<Value> {
    let approval: Approval = input.parse()?;
    let (gateway, user_code) = (&caller.gateway, normalize(&approval.user_code));
    let _lock = gateway.lock_account(&caller.account.did).await;
    caller.revalidate().await?;
    // Otherwise a stolen token could renew itself indefinitely.
    if caller.session.as_ref().is_some_and(|session| session.kind == SessionKind::Cli) {
        return Err(ErrorKind::Forbidden.with("a command-line session cannot approve a login; use the web console"));
    }
    let address = undecided_login(&caller, &user_code).await?.address;
    let decision = if approval.approve == Some(false) {
        Decision::Declined
    } else {
        tracing::info!(did = %caller.account.did, %address, "approved a command-line login");
        let (token, expires_at) =
            gateway.sessions.create(&caller.account, SessionKind::Cli, &gateway.options.limits).await?;
        Decision::Approved { token, expires_at }
    };
    // Without a named account, the lock does not keep another account from deciding first.
    let mut is_first = false;
    let record = |login: &mut DeviceLogin| {
        is_first = login.decision.is_none();
        if is_first {
            login.decision = Some(decision);
            if login.did.is_none() {
                login.did = Some(caller.account.did.clone());
                login.handle.clone_from(&caller.account.handle);
            }
        }
    };
    let is_recorded = gateway.device_logins.update(&user_code, record).await?;
    if is_recorded && is_first { Ok(json!({})) } else { Err(not_found()) }
}

/// `pollDeviceLogin`.
pub(crate) async fn poll(AnonymousCall { gateway, input, .. }: AnonymousCall) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Poll {
        device_code: Secret,
    }
    let Poll { device_code } = input.parse()?;
    let user_code = derive_user_code(&device_code);
    let login = gateway.device_logins.get(&user_code).await?;
    let login = login.filter(|login| login.device_code == device_code).ok_or_else(not_found)?;
    let Some(decision) = login.decision else { return Ok(json!({"status": "pending"})) };
    gateway.device_logins.remove(&user_code).await?.ok_or_else(not_found)?;
    let Decision::Approved { token, expires_at } = decision else {
        return Err(ErrorKind::LoginDeclined.with("the login was declined"));
    };
    Ok(omit_nulls(json!({
        "status": "approved",
        "token": token,
        "did": login.did,
        "handle": login.handle,
        "expiresAt": datetime(expires_at),
    })))
}
