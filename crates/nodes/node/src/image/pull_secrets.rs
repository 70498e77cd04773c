//! Selects the credentials for an image from a Pod's pull secrets.

use std::cmp::Reverse;

use base64::Engine;
use k8s_openapi::api::core::v1::Secret;
use oci::protocol::MAX_CREDENTIALS;
use oci::{DEFAULT_REGISTRY, Reference, RegistryAuth};
use serde_json::{Map, Value};

/// Returns the credentials whose key matches the image, longest path first.
pub(crate) fn credentials(secrets: &[Secret], image: &str) -> Vec<RegistryAuth> {
    let Ok(reference) = Reference::parse(image, DEFAULT_REGISTRY) else { return Vec::new() };
    let entries = secrets.iter().filter_map(auth_entries).flatten();
    let mut matches: Vec<_> =
        entries.filter_map(|(key, entry)| Some((specificity(&key, &reference)?, parse_credential(&entry)?))).collect();
    matches.sort_by_key(|(specificity, _)| Reverse(*specificity));
    matches.into_iter().map(|(_, credential)| credential).take(MAX_CREDENTIALS).collect()
}

fn auth_entries(secret: &Secret) -> Option<Map<String, Value>> {
    let parse = |key: &str| serde_json::from_slice::<Value>(&secret.data.as_ref()?.get(key)?.0).ok();
    let config = parse(".dockerconfigjson").and_then(|config| config.get("auths").cloned());
    config.or_else(|| parse(".dockercfg"))?.as_object().cloned()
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
    let host = if matches!(host, "index.docker.io" | "registry-1.docker.io") { DEFAULT_REGISTRY } else { host };
    let [(pattern, pattern_port), (registry, port)] =
        [host, &reference.registry].map(|host| host.rsplit_once(':').unwrap_or((host, "")));
    let matches = pattern_port == port
        && pattern.split('.').count() == registry.split('.').count()
        && pattern.split('.').zip(registry.split('.')).all(|(pattern, label)| glob_matches(pattern, label))
        && format!("{}/", reference.repository).starts_with(path);
    matches.then_some((path.len(), !host.contains('*')))
}

/// Matches one DNS label against a pattern in which `*` stands for any text.
fn glob_matches(pattern: &str, label: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern.eq_ignore_ascii_case(label) };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = label.strip_prefix(prefix).and_then(|label| label.strip_suffix(suffix));
    inner.and_then(|inner| middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

fn parse_credential(entry: &Value) -> Option<RegistryAuth> {
    let string_field = |field: &str| entry[field].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    if let Some(token) = string_field("registrytoken") {
        return Some(RegistryAuth::Bearer(token));
    }
    if let (Some(username), Some(password)) = (string_field("username"), string_field("password")) {
        return Some(RegistryAuth::Basic { username, password });
    }
    let user_and_password =
        String::from_utf8(base64::engine::general_purpose::STANDARD.decode(string_field("auth")?).ok()?).ok()?;
    let (username, password) = user_and_password.split_once(':')?;
    Some(RegistryAuth::Basic { username: username.to_owned(), password: password.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_by_host_port_and_path() {
        for (key, image, expected) in [
            ("https://index.docker.io/v1/", "nginx", true),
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
        .map(|(key, text)| Secret {
            data: Some([(key.to_owned(), k8s_openapi::ByteString(text.into()))].into()),
            ..Secret::default()
        });
        let basic =
            |user: &str, password: &str| RegistryAuth::Basic { username: user.into(), password: password.into() };
        let expected = [basic("a", "b"), basic("u", "p"), RegistryAuth::Bearer("t".into())];
        assert_eq!(credentials(&secrets, "r.test/a/app"), expected);
    }
}
