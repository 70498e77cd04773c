//! Checks the claims of an ID token, and extracts the facts that the operator's rules use.

use super::failure::{Failure, Problem};
use super::settings::DEFAULT_GROUPS_CLAIM;
use super::{Evidence, IssuerKind, IssuerSettings, Profile};
use serde_json::Value;

/// The limit of OpenID Connect Core, section 2.
const MAX_SUBJECT_BYTES: usize = 255;

/// The values that an ID token must have.
pub(super) struct Expected<'a> {
    /// The issuer in the discovery document.
    pub(super) issuer: &'a str,
    pub(super) nonce: &'a str,
    /// The Unix time.
    pub(super) now: i64,
}

/// Checks the claims of an ID token whose signature is valid.
pub(super) fn check(settings: &IssuerSettings, claims: &Value, expected: &Expected<'_>) -> Result<(), Failure> {
    let invalid = |claim: &str| Problem::IdTokenInvalid.with(format!("its claim {claim} is {}", claims[claim]));
    let issuer = claims["iss"].as_str().unwrap_or_default();
    let issuer_without_scheme = expected.issuer.split_once("://").map(|(_, rest)| rest);
    let is_short_form = settings.kind == IssuerKind::Google && Some(issuer) == issuer_without_scheme;
    if issuer != expected.issuer && !is_short_form {
        return Err(invalid("iss"));
    }
    let audiences = strings(&claims["aud"]);
    if !audiences.contains(&settings.client_id.as_str()) {
        return Err(invalid("aud"));
    }
    let needs_party = audiences.len() > 1 || !claims["azp"].is_null();
    if needs_party && claims["azp"] != settings.client_id {
        return Err(invalid("azp"));
    }
    if claims["nonce"] != expected.nonce {
        return Err(Problem::IdTokenInvalid.with("its nonce is that of another sign-in"));
    }
    if crate::oidc::check_lifetime(claims, expected.now).is_err() {
        let detail = format!("its claims nbf and exp are {} and {} at {}", claims["nbf"], claims["exp"], expected.now);
        return Err(Problem::IdTokenInvalid.with(detail));
    }
    Ok(())
}

/// Describes the person of a checked ID token. `userinfo` is the response of that endpoint, if it was called.
pub(super) fn profile(
    settings: &IssuerSettings,
    id_token: &Value,
    userinfo: Option<&Value>,
) -> Result<Profile, Failure> {
    // Entra's `sub` changes with the client ID. Its `oid` is unique within the tenant, which is a part of the issuer.
    let subject_claim = if settings.kind == IssuerKind::Entra { "oid" } else { "sub" };
    let subject = id_token[subject_claim].as_str().unwrap_or_default();
    if !(1..=MAX_SUBJECT_BYTES).contains(&subject.len()) {
        return Err(Problem::IdTokenInvalid.with(format!("its claim {subject_claim} is missing or too long")));
    }
    if userinfo.is_some_and(|userinfo| userinfo["sub"] != id_token["sub"]) {
        return Err(Problem::UserinfoInvalid.with("its claim sub differs from that of the ID token"));
    }
    let sources: Vec<&Value> = std::iter::once(id_token).chain(userinfo).collect();
    let mut all_groups: Vec<&str> = Vec::new();
    for source in &sources {
        all_groups.extend(strings(claim_at(source, &settings.groups_claim)));
    }
    let mut groups = settings.allow_groups.clone();
    groups.retain(|group| all_groups.contains(&group.as_str()));
    let domain = match settings.kind {
        IssuerKind::Google => id_token["hd"].as_str(),
        IssuerKind::Oidc | IssuerKind::Keycloak if settings.trust_email_verified => {
            sources.iter().copied().find_map(verified_domain)
        }
        _ => None,
    };
    Ok(Profile {
        name: sources.iter().copied().find_map(name).unwrap_or(subject).to_owned(),
        evidence: Evidence { subject: subject.to_owned(), groups, domain: domain.map(str::to_ascii_lowercase) },
        refusal: likely_refusal(settings, &sources, &all_groups),
    })
}

/// Returns the name by which the person's colleagues know them.
pub(super) fn name(claims: &Value) -> Option<&str> {
    ["preferred_username", "email"].into_iter().filter_map(|claim| claims[claim].as_str()).find(|name| !name.is_empty())
}

fn likely_refusal(settings: &IssuerSettings, sources: &[&Value], all_groups: &[&str]) -> Problem {
    let has_listed_address = |claims: &&Value| email_domain(claims).is_some_and(|domain| settings.lists_domain(domain));
    if settings.kind != IssuerKind::Google && sources.iter().any(has_listed_address) {
        return Problem::AddressUnverified;
    }
    if settings.allow_groups.is_empty() {
        return Problem::NotAdmitted;
    }
    let has_overage = |claims: &&Value| claims["hasgroups"] == true || !claims["_claim_names"]["groups"].is_null();
    let needs_paths = settings.kind == IssuerKind::Keycloak && settings.groups_claim == DEFAULT_GROUPS_CLAIM;
    if all_groups.is_empty() {
        if sources.iter().any(has_overage) { Problem::GroupsOverage } else { Problem::GroupsMissing }
    } else if needs_paths && !all_groups.iter().any(|group| group.starts_with('/')) {
        Problem::GroupsWithoutPath
    } else {
        Problem::NotAdmitted
    }
}

fn email_domain(claims: &Value) -> Option<&str> {
    claims["email"].as_str()?.rsplit_once('@').map(|(_, domain)| domain)
}

fn verified_domain(claims: &Value) -> Option<&str> {
    // JumpCloud sends a string.
    let is_verified = claims["email_verified"] == true || claims["email_verified"] == "true";
    if is_verified { email_domain(claims) } else { None }
}

/// Finds a claim by its name, which may be a URL, or else by a path such as `realm_access.roles`.
fn claim_at<'a>(claims: &'a Value, name: &str) -> &'a Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |value, key| &value[key]))
}

/// Reads a claim that is a list of strings, or a single one.
fn strings(claim: &Value) -> Vec<&str> {
    let items = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    items.iter().filter_map(Value::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::settings_at;
    use super::*;
    use serde_json::json;

    fn merged(mut claims: Value, changes: &Value) -> Value {
        for (name, value) in changes.as_object().unwrap() {
            claims[name] = value.clone();
        }
        claims
    }

    #[test]
    fn an_id_token_is_bound_to_its_issuer_client_and_attempt() {
        let expected = Expected { issuer: "https://id.test", nonce: "once", now: 1000 };
        let valid = json!({"iss": "https://id.test", "aud": "client", "nonce": "once", "exp": 1001});
        for (changes, is_valid) in [
            (json!({}), true),
            (json!({"aud": ["client", "other"], "azp": "client"}), true),
            (json!({"iss": "https://id.test/"}), false),
            (json!({"iss": "id.test"}), false),
            (json!({"aud": "other"}), false),
            (json!({"aud": ["client", "other"]}), false),
            (json!({"azp": "other"}), false),
            (json!({"nonce": "twice"}), false),
            (json!({"nonce": null}), false),
            (json!({"exp": 1000}), false),
        ] {
            let claims = merged(valid.clone(), &changes);
            assert_eq!(check(&settings_at("https://id.test"), &claims, &expected).is_ok(), is_valid, "{changes}");
        }
        let short_form = merged(valid, &json!({"iss": "id.test"}));
        check(&settings_at("https://accounts.google.com"), &short_form, &expected).unwrap();
    }

    /// Returns the cause of the refusal, or `None` if the person is admitted.
    fn refusal(settings: &IssuerSettings, id_token: &Value, userinfo: &Value) -> Option<Problem> {
        let subject = json!({"sub": "1", "oid": "2"});
        let userinfo = merged(subject.clone(), userinfo);
        let found = profile(settings, &merged(subject, id_token), Some(&userinfo)).unwrap();
        if settings.admits(&found.evidence) { None } else { Some(found.refusal) }
    }

    #[test]
    fn a_domain_needs_a_verified_address_from_one_source() {
        let mut issuer = settings_at("https://id.test");
        issuer.allow_domains = vec!["Corp.test".into()];
        issuer.trust_email_verified = true;
        let address = |email: &str, verified: Value| json!({"email": email, "email_verified": verified});
        for (id_token, userinfo, expected) in [
            (address("a@CORP.test", json!(true)), json!({}), None),
            (json!({}), address("a@corp.test", json!("true")), None),
            (address("a@corp.test", json!("false")), json!({}), Some(Problem::AddressUnverified)),
            (json!({"email": "a@corp.test"}), address("a@b.test", json!(true)), Some(Problem::AddressUnverified)),
            (address("a@corp.test@b.test", json!(true)), json!({}), Some(Problem::NotAdmitted)),
            (address("a@b.corp.test", json!(true)), json!({}), Some(Problem::NotAdmitted)),
        ] {
            assert_eq!(refusal(&issuer, &id_token, &userinfo), expected, "{id_token} {userinfo}");
        }
        issuer.kind = IssuerKind::Google;
        assert_eq!(refusal(&issuer, &address("a@corp.test", json!(true)), &json!({})), Some(Problem::NotAdmitted));
        assert_eq!(refusal(&issuer, &json!({"hd": "corp.test"}), &json!({})), None);
    }

    #[test]
    fn groups_match_exactly_in_the_configured_claim() {
        let mut issuer = settings_at("https://id.test/realms/corp");
        issuer.allow_groups = vec!["/a/staff".into()];
        for (claim, id_token, userinfo, expected) in [
            ("groups", json!({"groups": ["/b"]}), json!({"groups": ["/a/staff"]}), None),
            ("groups", json!({"groups": "/a/staff"}), json!({}), None),
            ("groups", json!({"groups": ["/b/staff", "/a/staff/c"]}), json!({}), Some(Problem::NotAdmitted)),
            ("groups", json!({"groups": ["staff"]}), json!({}), Some(Problem::GroupsWithoutPath)),
            ("groups", json!({"roles": ["/a/staff"]}), json!({}), Some(Problem::GroupsMissing)),
            ("groups", json!({"_claim_names": {"groups": "src1"}}), json!({}), Some(Problem::GroupsOverage)),
            ("https://corp.test/groups", json!({"https://corp.test/groups": ["/a/staff"]}), json!({}), None),
            ("access.roles", json!({"access": {"roles": ["/a/staff"]}}), json!({}), None),
        ] {
            issuer.groups_claim = claim.to_owned();
            assert_eq!(refusal(&issuer, &id_token, &userinfo), expected, "{id_token} {userinfo}");
        }
    }

    #[test]
    fn the_subject_comes_from_the_id_token() {
        let mut issuer = settings_at("https://id.test");
        let id_token = json!({"sub": "1", "oid": "2"});
        let problem =
            |id_token: &Value, userinfo: Value| profile(&issuer, id_token, Some(&userinfo)).unwrap_err().problem;
        assert_eq!(problem(&id_token, json!({"sub": "3"})), Problem::UserinfoInvalid);
        assert_eq!(problem(&json!({}), json!({"sub": "3"})), Problem::IdTokenInvalid);
        assert_eq!(profile(&issuer, &id_token, None).unwrap().evidence.subject, "1");
        issuer.kind = IssuerKind::Entra;
        assert_eq!(profile(&issuer, &id_token, None).unwrap().evidence.subject, "2");
    }
}
