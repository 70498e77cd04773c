//! Turns the `auth` of a store into a token or a login request.

use super::References;
use crate::failure::Failure;
use crate::store_spec::{Auth, AuthMethod};
use serde_json::{Value, json};

/// The audience of a ServiceAccount token for the JWT method, unless the store sets one.
const DEFAULT_JWT_AUDIENCE: &str = "vault";

pub(super) enum Credential {
    Token(String),
    /// A request whose response has a new token.
    Login {
        path: String,
        body: Value,
    },
}

pub(super) async fn credential<'a>(auth: &'a Auth, references: References<'a>) -> Result<Credential, Failure> {
    match (&auth.token_secret_ref, &auth.app_role, &auth.user_pass, &auth.kubernetes, &auth.jwt) {
        (Some(reference), None, None, None, None) => Ok(Credential::Token(references.credential(reference).await?)),
        (None, Some(method), None, None, None) => {
            let role_id = match &method.role_ref {
                _ if !method.role_id.is_empty() => method.role_id.clone(),
                Some(reference) => references.credential(reference).await?,
                None => return Err(Failure::invalid("auth.appRole needs roleId or roleRef")),
            };
            let secret_id = secret(method, references, "auth.appRole needs secretRef").await?;
            let body = json!({"role_id": role_id, "secret_id": secret_id});
            Ok(Credential::Login { path: login_path(method, "approle"), body })
        }
        (None, None, Some(method), None, None) => {
            let body = json!({"password": secret(method, references, "auth.userPass needs secretRef").await?});
            Ok(Credential::Login { path: format!("{}/{}", login_path(method, "userpass"), method.username), body })
        }
        (None, None, None, Some(method), None) => {
            let jwt = match &method.service_account_ref {
                Some(account) => references.account_token(account, &account.audiences, None).await?,
                None => secret(method, references, "auth.kubernetes needs serviceAccountRef or secretRef").await?,
            };
            Ok(Credential::Login {
                path: login_path(method, "kubernetes"),
                body: json!({"role": method.role, "jwt": jwt}),
            })
        }
        (None, None, None, None, Some(method)) => {
            let jwt = match &method.kubernetes_service_account_token {
                Some(token) => {
                    let account = &token.service_account_ref;
                    let mut audiences = [&token.audiences[..], &account.audiences[..]].concat();
                    if audiences.is_empty() {
                        audiences.push(DEFAULT_JWT_AUDIENCE.to_owned());
                    }
                    references.account_token(account, &audiences, token.expiration_seconds).await?
                }
                None => secret(method, references, "auth.jwt needs kubernetesServiceAccountToken or secretRef").await?,
            };
            Ok(Credential::Login { path: login_path(method, "jwt"), body: json!({"role": method.role, "jwt": jwt}) })
        }
        _ => Err(Failure::invalid("auth needs exactly one of tokenSecretRef, appRole, userPass, kubernetes and jwt")),
    }
}

/// Reads the `secretRef` of a method. `missing` is the error if it has none.
async fn secret<'a>(method: &'a AuthMethod, references: References<'a>, missing: &str) -> Result<String, Failure> {
    references.credential(method.secret_ref.as_ref().ok_or_else(|| Failure::invalid(missing))?).await
}

fn login_path(method: &AuthMethod, default_mount: &str) -> String {
    let mounts = [method.mount_path.as_str(), method.path.as_str()];
    let mount = mounts.into_iter().map(|mount| mount.trim_matches('/')).find(|mount| !mount.is_empty());
    format!("auth/{}/login", mount.unwrap_or(default_mount))
}
