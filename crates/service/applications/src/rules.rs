//! Validates the objects of the API group, and limits the changes that the operator may make to them.

use crate::overrides::{self, StoredSpec};
use crate::render::{Parent, render};
use crate::roots::{MAX_BIDDER_CPUS, PolicySource};
use crate::{Kind, Root, SshSessions};
use api::market::NodeSource;
use apimachinery::definition::Rules;
use apimachinery::status::{FieldError, FieldErrorKind};
use atproto::{AtIdentifier, Url};
use serde::Deserialize;
use serde_json::Value;

pub(crate) const RULES: Rules = Rules { default: None, prepare: None, validate: Some(validate) };

const MAX_MIB: u64 = i32::MAX as u64;
/// The lowest memory that `bidder run` accepts.
const MIN_MEMORY_MIB: u64 = 96;
const MAX_COUNT: u64 = i64::MAX as u64;
const MAX_SSH_SECONDS: u64 = 720 * 3600;

/// The path, minimum and maximum of each number that the operator can edit. They match the limits of the flags.
const RANGES: [(&str, u64, u64); 19] = [
    ("spec.capacity.cpus", 1, MAX_BIDDER_CPUS as u64),
    ("spec.capacity.memoryMiB", MIN_MEMORY_MIB, MAX_MIB),
    ("spec.capacity.diskMiB", api::MIN_NODE_DISK_MIB as u64, MAX_MIB),
    ("spec.gracePeriodSeconds", 1, 86_400),
    ("spec.bidderCooldownSeconds", 0, u32::MAX as u64),
    ("spec.maxVmsPerAccount", 0, u32::MAX as u64),
    ("spec.signIn.maxAccounts", 0, MAX_COUNT),
    ("spec.accountLimits.clusters", 0, MAX_COUNT),
    ("spec.accountLimits.nodes", 0, MAX_COUNT),
    ("spec.accountLimits.volumeMiB", 0, MAX_MIB),
    ("spec.accountLimits.storedMiB", 0, MAX_MIB),
    ("spec.accountLimits.memoryMiB", 0, MAX_MIB),
    ("spec.scaling.holdSeconds", 0, u32::MAX as u64),
    ("spec.scaling.maxNodeCpus", 1, 255),
    ("spec.scaling.maxNodeMemoryMiB", api::MIN_NODE_MEMORY_MIB as u64, MAX_MIB),
    ("spec.scaling.maxNodeDiskMiB", api::MIN_NODE_DISK_MIB as u64, MAX_MIB),
    ("spec.sessions.limitSeconds", 10, MAX_SSH_SECONDS),
    ("spec.sessions.idleTimeoutSeconds", 10, MAX_SSH_SECONDS),
    ("spec.sessions.keepLimitSeconds", 10, MAX_SSH_SECONDS),
];

/// Returns the reason why an item of a list is invalid.
type CheckItem = fn(&str) -> Option<&'static str>;

/// The path, maximum length and syntax of each list of settings. The flags may give a longer list.
const LISTS: [(&str, usize, CheckItem); 6] = [
    ("spec.signIn.accounts", 10_000, check_account),
    ("spec.signIn.vouchedBy", 64, check_account),
    ("spec.signIn.operators", 64, check_account),
    ("spec.sources.relays", 16, check_origin),
    ("spec.sources.jetstreams", 16, check_url),
    ("spec.sources.bidders", 256, check_account),
];

fn check_account(text: &str) -> Option<&'static str> {
    text.parse::<AtIdentifier>().is_err().then_some("must be a handle such as name.example.com, or a DID")
}

fn check_url(text: &str) -> Option<&'static str> {
    Url::parse(text).is_err().then_some("must be a URL, such as wss://jetstream.example.com")
}

fn check_origin(text: &str) -> Option<&'static str> {
    let is_origin = |url: Url| {
        matches!(url.scheme(), "http" | "https") && url.as_str().strip_suffix('/') == Some(&atproto::http::origin(&url))
    };
    (!Url::parse(text).is_ok_and(is_origin))
        .then_some("must be a URL without a path, such as https://relay.example.com")
}

fn field_at<'a>(object: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(object, |value, field| &value[field])
}

fn items_at<'a>(object: &'a Value, path: &str) -> &'a [Value] {
    field_at(object, path).as_array().map_or(&[], Vec::as_slice)
}

/// Checks the settings that are not plain numbers. Only the first invalid item of each list is reported.
fn check_settings(object: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (path, _, check) in LISTS {
        errors.extend(items_at(object, path).iter().enumerate().find_map(|(index, item)| {
            let reason = check(item.as_str()?)?;
            Some(invalid(&format!("{path}[{index}]"), Some(item), reason.to_owned()))
        }));
    }
    let provider = &object["spec"]["defaultNodeProvider"];
    if let Some(Err(reason)) = provider.as_str().map(str::parse::<NodeSource>) {
        errors.push(invalid("spec.defaultNodeProvider", Some(provider), reason.to_owned()));
    }
    if let Ok(sessions) = SshSessions::deserialize(&object["spec"]["sessions"])
        && let Err(error) = sessions.check_vm_size()
    {
        errors.push(invalid("spec.sessions", None, error.message));
    }
    errors
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let Some(kind) = Kind::of(new).filter(|kind| kind.is_root()) else { return Vec::new() };
    let mut errors = check_settings(new);
    for (path, minimum, maximum) in RANGES {
        let value = field_at(new, path);
        if !value.is_null() && !value.as_u64().is_some_and(|number| (minimum..=maximum).contains(&number)) {
            errors.push(invalid(path, Some(value), format!("must be from {minimum} to {maximum}")));
        }
    }
    if let Ok(policy) = PolicySource::deserialize(&new["spec"]["policy"])
        && let Err(error) = policy.load()
    {
        errors.push(invalid("spec.policy", Some(&policy.name.into()), error.message));
    }
    match StoredSpec::from_json(kind, &new["spec"]) {
        Ok(spec) => {
            errors.extend(check_disabled_links(&spec.root, old));
            // Only the controller creates a root, with entries that were checked before.
            if let Some(old) = old {
                errors.extend(overrides::check(&spec, &old["spec"]));
            }
        }
        Err(error) if errors.is_empty() => errors.push(invalid("spec", None, error.to_string())),
        Err(_) => {}
    }
    errors
}

/// Rejects a misspelled name, which would leave the link in place. Entries of `old` remain valid, because a restart
/// with other flags may have removed their link.
fn check_disabled_links(root: &Root, old: Option<&Value>) -> Option<FieldError> {
    const MAX_ENTRIES: usize = 16;
    let (path, disabled) = ("spec.disabledLinks", root.disabled_links());
    if disabled.len() > MAX_ENTRIES {
        return Some(invalid(path, None, format!("must have at most {MAX_ENTRIES} entries")));
    }
    let previous = Vec::<String>::deserialize(&old?["spec"]["disabledLinks"]).unwrap_or_default();
    let known: Vec<String> = render(root, Parent::Active).links.iter().map(|link| link.name()).collect();
    let unknown = disabled.iter().find(|name| !known.contains(name) && !previous.contains(name))?;
    let detail = format!("must name a link of this {}: [{}]", root.kind(), known.join(", "));
    Some(invalid(path, Some(&unknown.as_str().into()), detail))
}

pub(crate) fn invalid(field: &str, value: Option<&Value>, detail: String) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field: field.to_owned(), value: value.cloned(), detail }
}

/// Checks an object that a client other than the controller creates.
///
/// # Errors
/// The reason, unless the object is a ComponentLink. Any other object would have no effect.
pub fn check_create(object: &Value) -> Result<(), String> {
    match Kind::of(object) {
        Some(Kind::ComponentLink) | None => Ok(()),
        Some(kind) if kind.is_root() => Err(format!("only {} creates a {kind}; edit that object", kind.command())),
        Some(kind) => Err(format!("the server renders each {kind} from a root; see `kubectl get applications`")),
    }
}

/// Checks an update by a client other than the controller. Returns an error for each setting that cannot change while
/// the process runs, and for each list that grows beyond its limit.
pub fn check_edit(old: &Value, new: &Value) -> Vec<FieldError> {
    let mut errors = check_profile(old, new);
    for (path, maximum, _) in LISTS {
        if items_at(new, path).len() > maximum.max(items_at(old, path).len()) {
            errors.push(invalid(path, None, format!("must have at most {maximum} entries")));
        }
    }
    errors
}

fn forbidden(field: String, detail: String) -> FieldError {
    FieldError { kind: FieldErrorKind::Forbidden, field, value: None, detail }
}

fn check_profile(old: &Value, new: &Value) -> Vec<FieldError> {
    const FLAGS: [(Kind, &str, &str); 9] = [
        (Kind::Gateway, "listen", "--listen"),
        (Kind::Gateway, "gatewayListen", "--gateway-listen"),
        (Kind::Gateway, "ingressListen", "--ingress-listen"),
        (Kind::Gateway, "link", "--link-relay"),
        (Kind::MarketRequester, "bidWindowSeconds", "--market-bid-window"),
        (Kind::MarketRequester, "joinTimeoutSeconds", "--market-join-timeout"),
        (Kind::SshGateway, "listen", "--ssh-listen"),
        (Kind::MarketBidder, "identity", "--account, --password-file or --local-repository"),
        (Kind::MarketBidder, "listen", "--sign-in-port or --local-repository"),
    ];
    let (kind, old, new) = (Kind::of(new), &old["spec"]["profile"], &new["spec"]["profile"]);
    let changed = FLAGS.iter().filter(|(of, field, _)| Some(*of) == kind && old[field] != new[field]);
    let mut errors: Vec<_> = changed
        .map(|(_, field, flag)| {
            let detail = format!("cannot change while the server runs; change {flag} and restart it");
            forbidden(format!("spec.profile.{field}"), detail)
        })
        .collect();
    if errors.is_empty() && old != new {
        errors.push(forbidden("spec.profile".into(), "is set by the command that started the server".into()));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn bidder() -> Value {
        json!({"kind": "MarketBidder", "spec": {
            "capacity": {"cpus": 4, "memoryMiB": 4096, "diskMiB": 8192},
            "policy": {"name": "open"},
            "profile": {"identity": "Password"},
            "disabledLinks": ["removed-link"],
        }})
    }

    #[test]
    fn invalid_settings_name_their_field() {
        assert_eq!(validate(&bidder(), Some(&bidder())), []);
        for (pointer, value, field, detail) in [
            ("/spec/capacity/cpus", json!(0), "spec.capacity.cpus", "from 1 to 4096"),
            ("/spec/capacity/diskMiB", json!(-1), "spec.capacity.diskMiB", "from 256"),
            ("/spec/policy", json!({"name": "/etc/hostname"}), "spec.policy", "unknown policy"),
            ("/spec/policy", json!({"name": "x", "workflow": "#".repeat(20_000)}), "spec.policy", "at most 16 KiB"),
            ("/spec/disabledLinks", json!(["vault"]), "spec.disabledLinks", "bidder-to-vault"),
        ] {
            let mut edited = bidder();
            *edited.pointer_mut(pointer).unwrap() = value;
            let errors = validate(&edited, Some(&bidder()));
            assert!(
                matches!(&errors[..], [error] if error.field == field && error.detail.contains(detail)),
                "{errors:?}"
            );
        }
    }

    #[test]
    fn invalid_live_settings_name_their_field() {
        let gateway = |spec: Value| ("Gateway", spec);
        let requester = |spec: Value| ("MarketRequester", spec);
        let sessions = json!({"vmCpus": 0, "limitSeconds": 60, "idleTimeoutSeconds": 60, "keepLimitSeconds": 60});
        for ((kind, spec), field, detail) in [
            (gateway(json!({"signIn": {"accounts": ["a.test", "@b"]}})), "spec.signIn.accounts[1]", "a handle"),
            (gateway(json!({"accountLimits": {"nodes": -1}})), "spec.accountLimits.nodes", "from 0"),
            (gateway(json!({"scaling": {"maxNodeCpus": 256}})), "spec.scaling.maxNodeCpus", "from 1 to 255"),
            (requester(json!({"sources": {"relays": ["https://a.test/xrpc"]}})), "spec.sources.relays[0]", "a path"),
            (requester(json!({"defaultNodeProvider": "cloud"})), "spec.defaultNodeProvider", "local-first"),
            (("SshGateway", json!({"sessions": sessions})), "spec.sessions", ""),
        ] {
            let errors = validate(&json!({"kind": kind, "spec": spec}), None);
            assert!(
                matches!(&errors[..], [error] if error.field == field && error.detail.contains(detail)),
                "{errors:?}"
            );
        }
    }

    #[test]
    fn a_list_may_exceed_its_limit_only_through_the_flags() {
        let with_relays = |count: usize| json!({"spec": {"sources": {"relays": vec!["https://a.test"; count]}}});
        assert!(check_edit(&with_relays(1), &with_relays(17))[0].detail.contains("at most 16"));
        assert_eq!(check_edit(&with_relays(20), &with_relays(19)), []);
    }

    #[test]
    fn only_the_profile_is_fixed() {
        let mut edited = bidder();
        edited["spec"]["suspend"] = json!(true);
        assert_eq!(check_edit(&bidder(), &edited), []);
        edited["spec"]["profile"]["identity"] = json!("OAuth");
        assert!(check_edit(&bidder(), &edited)[0].detail.contains("--password-file"));
    }
}
