//! Selects the credentials for an image from a Pod's pull secrets.

use std::cmp::Reverse;

use base64::Engine;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::PAD_INDIFFERENT;
use k8s_openapi::api::core::v1::Secret;
use oci::protocol::MAX_CREDENTIALS;
use oci::registry::canonical_host;
use oci::{DEFAULT_REGISTRY, Reference, RegistryAuth};
use serde_json::{Map, Value};

/// Accepts what the kubelet accepts.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD_INDIFFERENT.with_decode_allow_trailing_bits(true));

/// Why a pull secret gives no credential. No message quotes the secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidSecret {
    #[error("it has no key .dockerconfigjson; create it again (CLI: `kubectl create secret docker-registry`)")]
    MissingKey,
    #[error("its {0} is not valid JSON")]
    NotJson(&'static str),
    #[error("its {0} lists no registries; create it again (CLI: `kubectl create secret docker-registry`)")]
    NoRegistries(&'static str),
    #[error("the `auth` for this registry is not USER:PASSWORD in base64")]
    InvalidAuth,
    #[error("the entry for this registry needs `auth`, `username` and `password`, or `registrytoken`")]
    NoCredential,
}

/// Returns the credentials whose key matches the image, longest path first. Calls `report` with the name of each secret
/// that cannot be read, or whose entry for the image cannot.
pub(crate) fn credentials(
    secrets: &[Secret],
    image: &str,
    mut report: impl FnMut(&str, InvalidSecret),
) -> Vec<RegistryAuth> {
    let Ok(reference) = Reference::parse(image, DEFAULT_REGISTRY) else { return Vec::new() };
    let mut matches = Vec::new();
    for secret in secrets {
        let name = secret.metadata.name.as_deref().unwrap_or_default();
        let entries = match auth_entries(secret) {
            Ok(entries) => entries,
            Err(error) => {
                report(name, error);
                continue;
            }
        };
        let mut first_error = None;
        for (key, entry) in entries {
            let Some(specificity) = specificity(&key, &reference) else { continue };
            match parse_credential(&entry) {
                Ok(credential) => matches.push((specificity, credential)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        if let Some(error) = first_error {
            report(name, error);
        }
    }
    matches.sort_by_key(|(specificity, _)| Reverse(*specificity));
    matches.into_iter().map(|(_, credential)| credential).take(MAX_CREDENTIALS).collect()
}

fn auth_entries(secret: &Secret) -> Result<Map<String, Value>, InvalidSecret> {
    let read = |key: &'static str, list_name: Option<&str>| {
        let bytes = secret.data.as_ref().and_then(|data| data.get(key)).ok_or(InvalidSecret::MissingKey)?;
        let config: Value = serde_json::from_slice(&bytes.0).map_err(|_| InvalidSecret::NotJson(key))?;
        let entries = list_name.map_or(Some(&config), |name| field(&config, name));
        entries.and_then(Value::as_object).cloned().ok_or(InvalidSecret::NoRegistries(key))
    };
    match read(".dockerconfigjson", Some("auths")) {
        Err(InvalidSecret::MissingKey) => read(".dockercfg", None),
        Err(error) => read(".dockercfg", None).or(Err(error)),
        entries => entries,
    }
}

/// The kubelet reads the names of fields in any letter case.
fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let in_another_case = || Some(object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?.1);
    object.get(name).or_else(in_another_case)
}

/// Matches a key such as `https://*.example.org:5000/team` against an image. Returns the length of the key's path and
/// whether its host has no wildcard, or `None` if it does not match.
fn specificity(key: &str, reference: &Reference) -> Option<(usize, bool)> {
    let key = key.split_once("://").map_or(key, |(_, rest)| rest);
    let (host, path) = key.split_once('/').unwrap_or((key, ""));
    let path = match path.split_once('/').unwrap_or((path, "")) {
        ("v1" | "v2", rest) => rest,
        _ => path,
    };
    let host = canonical_host(host);
    let registries = [reference.registry.as_str(), canonical_host(&reference.registry)];
    let matches = registries.into_iter().any(|registry| host_matches(host, registry))
        && format!("{}/", reference.repository).starts_with(path);
    matches.then_some((path.len(), !host.contains('*')))
}

fn host_matches(pattern: &str, registry: &str) -> bool {
    let [(pattern, pattern_port), (registry, port)] =
        [pattern, registry].map(|host| host.rsplit_once(':').unwrap_or((host, "")));
    pattern_port == port
        && pattern.split('.').count() == registry.split('.').count()
        && pattern.split('.').zip(registry.split('.')).all(|(pattern, label)| glob_matches(pattern, label))
}

/// Matches one DNS label against a pattern in which `*` stands for any text.
fn glob_matches(pattern: &str, label: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern.eq_ignore_ascii_case(label) };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = label.strip_prefix(prefix).and_then(|label| label.strip_suffix(suffix));
    inner.and_then(|inner| middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

fn parse_credential(entry: &Value) -> Result<RegistryAuth, InvalidSecret> {
    let string_field = |name: &str| field(entry, name)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    if let Some(token) = string_field("registrytoken") {
        return Ok(RegistryAuth::Bearer(token));
    }
    if let (Some(username), Some(password)) = (string_field("username"), string_field("password")) {
        return Ok(RegistryAuth::Basic { username, password });
    }
    let mut encoded = string_field("auth").ok_or(InvalidSecret::NoCredential)?;
    // The `base64` program wraps long lines.
    encoded.retain(|character| !character.is_ascii_whitespace());
    let decoded = BASE64.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let (username, password) =
        decoded.as_deref().and_then(|text| text.split_once(':')).ok_or(InvalidSecret::InvalidAuth)?;
    Ok(RegistryAuth::Basic { username: username.to_owned(), password: password.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(key: &str, text: &str) -> Secret {
        Secret { data: Some([(key.to_owned(), k8s_openapi::ByteString(text.into()))].into()), ..Secret::default() }
    }

    fn basic(username: &str, password: &str) -> RegistryAuth {
        RegistryAuth::Basic { username: username.into(), password: password.into() }
    }

    #[test]
    fn keys_match_by_host_port_and_path() {
        for (key, image, expected) in [
            ("https://index.docker.io/v1/", "nginx", true),
            ("https://index.docker.io/v1/", "registry-1.docker.io/team/a", true),
            ("registry-1.docker.io", "registry-1.docker.io/team/a", true),
            ("registry-1.docker.io", "nginx", true),
            ("*.docker.io", "registry-1.docker.io/team/a", true),
            ("docker.io", "hub.docker.io/team/a", false),
            ("https://r.test/v1", "r.test/a/b", true),
            ("r.test", "nginx", false),
            ("r.test", "r.test:5000/a", false),
            ("localhost:5000", "localhost:5000/a", true),
            ("r.test/team", "r.test/team/a:1", true),
            ("r.test/team/", "r.test/other/a", false),
            ("*.r.test", "eu.r.test/a", true),
            ("*.r.test", "r.test/a", false),
            ("*.r.test", "a.eu.r.test/a", false),
            ("e*-*1.test", "eu-west1.test/a", true),
            ("e*-*1.test", "eu1.test/a", false),
        ] {
            let reference = Reference::parse(image, DEFAULT_REGISTRY).unwrap();
            assert_eq!(specificity(key, &reference).is_some(), expected, "{key} for {image}");
        }
    }

    #[test]
    fn every_match_is_returned_with_the_most_specific_first() {
        let secrets = [
            (".dockerconfigjson", r#"{"auths":{"*.test":{"registrytoken":"t"},"r.test":{"auth":"dTpw"}}}"#),
            (".dockerconfigjson", "{"),
            (".dockercfg", r#"{"r.test/a":{"username":"a","password":"b"},"s.test":{"auth":"dTpw"}}"#),
        ]
        .map(|(key, text)| secret(key, text));
        let expected = [basic("a", "b"), basic("u", "p"), RegistryAuth::Bearer("t".into())];
        assert_eq!(credentials(&secrets, "r.test/a/app", |_, _| {}), expected);
    }

    #[test]
    fn a_secret_gives_a_credential_or_an_error() {
        const KEY: &str = ".dockerconfigjson";
        let with_entry = |entry: &str| secret(KEY, &format!(r#"{{"Auths": {{"r.test": {entry}, "s.test": {{}}}}}}"#));
        for (secret, expected) in [
            (with_entry(r#"{"auth": "dTpwdw=="}"#), Ok(basic("u", "pw"))),
            (with_entry(r#"{"auth": "dTpwdw"}"#), Ok(basic("u", "pw"))),
            (with_entry(r#"{"auth": "dTpw\ndw==\n"}"#), Ok(basic("u", "pw"))),
            (with_entry(r#"{"Username": "u", "Password": "pw"}"#), Ok(basic("u", "pw"))),
            (with_entry(r#"{"auth": "u:pw"}"#), Err(InvalidSecret::InvalidAuth)),
            (with_entry(r#"{"auth": "dXB3"}"#), Err(InvalidSecret::InvalidAuth)),
            (with_entry(r#"{"identitytoken": "t"}"#), Err(InvalidSecret::NoCredential)),
            (secret(KEY, "{"), Err(InvalidSecret::NotJson(KEY))),
            (secret(KEY, r#"{"credsStore": "desktop"}"#), Err(InvalidSecret::NoRegistries(KEY))),
            (secret("config.json", "{}"), Err(InvalidSecret::MissingKey)),
        ] {
            let mut outcomes = Vec::new();
            let found = credentials(&[secret], "r.test/app", |_, error| outcomes.push(Err(error)));
            outcomes.extend(found.into_iter().map(Ok));
            assert_eq!(outcomes, [expected]);
        }
    }
}
