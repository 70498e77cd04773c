//! Validates the objects of the API group, and limits the changes that the operator may make to them.

use crate::render::{Parent, render};
use crate::roots::{MAX_BIDDER_CPUS, PolicySource};
use crate::{Kind, Root};
use apimachinery::definition::Rules;
use apimachinery::status::{FieldError, FieldErrorKind};
use serde::Deserialize;
use serde_json::Value;

pub(crate) const RULES: Rules = Rules { default: None, prepare: None, validate: Some(validate) };

const MAX_MIB: u64 = i32::MAX as u64;
/// The lowest memory that `bidder run` accepts.
const MIN_MEMORY_MIB: u64 = 96;

/// The path, minimum and maximum of each number that the operator can edit. They match the limits of the flags.
const RANGES: [(&str, u64, u64); 5] = [
    ("spec.capacity.cpus", 1, MAX_BIDDER_CPUS as u64),
    ("spec.capacity.memoryMiB", MIN_MEMORY_MIB, MAX_MIB),
    ("spec.capacity.diskMiB", api::MIN_NODE_DISK_MIB as u64, MAX_MIB),
    ("spec.gracePeriodSeconds", 1, 86_400),
    ("spec.bidderCooldownSeconds", 0, u32::MAX as u64),
];

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let Some(kind) = Kind::of(new).filter(|kind| kind.is_root()) else { return Vec::new() };
    let mut errors = Vec::new();
    for (path, minimum, maximum) in RANGES {
        let value = path.split('.').fold(new, |value, field| &value[field]);
        if !value.is_null() && !value.as_u64().is_some_and(|number| (minimum..=maximum).contains(&number)) {
            errors.push(invalid(path, Some(value), format!("must be from {minimum} to {maximum}")));
        }
    }
    if let Ok(policy) = PolicySource::deserialize(&new["spec"]["policy"])
        && let Err(error) = policy.load()
    {
        errors.push(invalid("spec.policy", Some(&policy.name.into()), error.message));
    }
    match Root::from_json(kind, &new["spec"]) {
        Ok(root) => errors.extend(check_disabled_links(&root, old)),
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

fn invalid(field: &str, value: Option<&Value>, detail: String) -> FieldError {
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
/// the process runs.
#[must_use]
pub fn check_edit(old: &Value, new: &Value) -> Vec<FieldError> {
    const FLAGS: [(Kind, &str, &str); 8] = [
        (Kind::Gateway, "listen", "--listen"),
        (Kind::Gateway, "gatewayListen", "--gateway-listen"),
        (Kind::Gateway, "ingressListen", "--ingress-listen"),
        (Kind::Gateway, "link", "--link-relay"),
        (Kind::MarketRequester, "bidWindowSeconds", "--market-bid-window"),
        (Kind::MarketRequester, "joinTimeoutSeconds", "--market-join-timeout"),
        (Kind::MarketBidder, "identity", "--account, --password-file or --local-repository"),
        (Kind::MarketBidder, "listen", "--sign-in-port or --local-repository"),
    ];
    let (kind, old, new) = (Kind::of(new), &old["spec"]["profile"], &new["spec"]["profile"]);
    let forbidden = |field, detail| FieldError { kind: FieldErrorKind::Forbidden, field, value: None, detail };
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
    fn only_the_profile_is_fixed() {
        let mut edited = bidder();
        edited["spec"]["suspend"] = json!(true);
        assert_eq!(check_edit(&bidder(), &edited), []);
        edited["spec"]["profile"]["identity"] = json!("OAuth");
        assert!(check_edit(&bidder(), &edited)[0].detail.contains("--password-file"));
    }
}
