//! `spec.components` of a root, which suspends or configures one of its Components.

use crate::children::{ComponentSpec, ComponentType};
use crate::render::{Parent, render};
use crate::rules::invalid;
use crate::{Kind, Root};
use apimachinery::status::FieldError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(crate) const FIELD: &str = "components";

/// The field that the roots have in addition to their own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
pub(crate) struct Overrides {
    /// Suspends or configures single Components, by name. `kubectl get components` lists them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) components: BTreeMap<String, ComponentOverride>,
}

/// The operator's changes to one Component.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ComponentOverride {
    /// Makes the component decline new work. VMs keep running. The value false does not undo the root's suspension.
    #[serde(default)]
    pub(crate) suspend: bool,
    /// The Component bidder has heartbeatIntervalSeconds and maxOpenBids, and infra has pollIntervalSeconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) settings: BTreeMap<String, i64>,
}

/// The spec of a stored root, with the overrides that every kind has.
pub(crate) struct StoredSpec {
    pub(crate) root: Root,
    pub(crate) overrides: Overrides,
}

impl StoredSpec {
    pub(crate) fn from_json(kind: Kind, spec: &Value) -> serde_json::Result<Self> {
        Ok(Self { root: Root::from_json(kind, spec)?, overrides: Overrides::deserialize(spec)? })
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut spec = self.root.to_json();
        if !self.overrides.components.is_empty() {
            spec[FIELD] = json!(self.overrides.components);
        }
        spec
    }
}

/// A key of `spec.components.NAME.settings`.
#[derive(Debug)]
pub struct Setting {
    component: ComponentType,
    name: &'static str,
    range: RangeInclusive<i64>,
}

impl Setting {
    /// The seconds between two heartbeats of a bidder. Requesters ignore a heartbeat after five minutes.
    pub const HEARTBEAT_INTERVAL: Self =
        Self { component: ComponentType::Bidder, name: "heartbeatIntervalSeconds", range: 60..=180 };
    /// The maximum number of a bidder's bids that await an accept.
    pub const MAX_OPEN_BIDS: Self = Self { component: ComponentType::Bidder, name: "maxOpenBids", range: 1..=4096 };
    /// The seconds between two reads of an Infra record for which no stream has announced a change.
    pub const POLL_INTERVAL: Self =
        Self { component: ComponentType::Infra, name: "pollIntervalSeconds", range: 1..=3600 };

    const ALL: [Self; 3] = [Self::HEARTBEAT_INTERVAL, Self::MAX_OPEN_BIDS, Self::POLL_INTERVAL];

    /// Returns the value in `spec`, or `None` if the default applies.
    pub fn get(&self, spec: &ComponentSpec) -> Option<u64> {
        spec.settings.get(self.name).copied()?.try_into().ok()
    }
}

fn is_suspendable(type_: ComponentType) -> bool {
    use ComponentType::{Bidder, Infra, Nodes, Requester, SshGateway};
    matches!(type_, Bidder | Infra | Nodes | Requester | SshGateway)
}

/// Checks the entries that differ from those of `old_spec`. The others may have been written by another release.
pub(crate) fn check(spec: &StoredSpec, old_spec: &Value) -> Vec<FieldError> {
    let previous = Overrides::deserialize(old_spec).unwrap_or_default();
    let components = render(&spec.root, Parent::Active).components;
    let suspendable = components.iter().filter(|(_, component)| is_suspendable(component.type_));
    let suspendable: Vec<&str> = suspendable.map(|(name, _)| name.as_str()).collect();
    let mut errors = Vec::new();
    for (name, entry) in &spec.overrides.components {
        if previous.components.get(name) == Some(entry) {
            continue;
        }
        let cause = match components.get(name) {
            Some(component) if is_suspendable(component.type_) => {
                errors.extend(check_settings(name, component.type_, entry));
                continue;
            }
            Some(_) => "this Component cannot be suspended or configured".to_owned(),
            None => format!("the {} has no such Component", spec.root.kind()),
        };
        let detail = format!("{cause}; use one of [{}]", suspendable.join(", "));
        errors.push(invalid("spec.components", Some(&json!(name)), detail));
    }
    errors
}

fn check_settings(component: &str, type_: ComponentType, entry: &ComponentOverride) -> Option<FieldError> {
    let known: Vec<Setting> = Setting::ALL.into_iter().filter(|setting| setting.component == type_).collect();
    let names: Vec<&str> = known.iter().map(|setting| setting.name).collect();
    entry.settings.iter().find_map(|(name, value)| {
        let detail = match known.iter().find(|setting| setting.name == name) {
            Some(setting) if setting.range.contains(value) => return None,
            Some(Setting { range, .. }) => format!("must be from {} to {}", range.start(), range.end()),
            None if known.is_empty() => format!("{component} has no settings here; edit the other fields of the root"),
            None => format!("{component} has no such setting; use one of [{}]", names.join(", ")),
        };
        Some(invalid(&format!("spec.components.{component}.settings.{name}"), Some(&json!(value)), detail))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MarketRequesterSpec, names};

    fn requester(components: Value) -> StoredSpec {
        let overrides = Overrides::deserialize(json!({"components": components})).unwrap();
        StoredSpec { root: Root::Requester(MarketRequesterSpec::default()), overrides }
    }

    #[test]
    fn an_invalid_entry_names_the_alternatives_unless_it_is_already_stored() {
        for (components, expected) in [
            (json!({"Infra": {"suspend": true}}), "no such Component; use one of [infra, requester]"),
            (json!({"repository": {"suspend": true}}), "or configured; use one of [infra, requester]"),
            (json!({"infra": {"settings": {"maxOpenBids": 1}}}), "use one of [pollIntervalSeconds]"),
            (json!({"infra": {"settings": {"pollIntervalSeconds": -1}}}), "from 1 to 3600"),
            (json!({"requester": {"settings": {"pollIntervalSeconds": 1}}}), "has no settings"),
        ] {
            let spec = requester(components);
            let errors = check(&spec, &json!({}));
            assert!(matches!(&errors[..], [error] if error.detail.contains(expected)), "{errors:?}");
            assert_eq!(check(&spec, &spec.to_json()), []);
        }
    }

    #[test]
    fn an_entry_affects_one_component_and_cannot_undo_the_roots_suspension() {
        let infra = json!({"suspend": true, "settings": {"pollIntervalSeconds": 5}});
        let spec = requester(json!({"infra": infra, "requester": {"suspend": false}}));
        assert_eq!(check(&spec, &json!({})), []);
        for parent in [Parent::Active, Parent::Suspended] {
            let mut application = render(&spec.root, parent);
            application.apply_overrides(&spec.overrides);
            let components = &application.components;
            assert!(components[names::INFRA].suspend);
            assert_eq!(Setting::POLL_INTERVAL.get(&components[names::INFRA]), Some(5));
            assert_eq!(components[names::REQUESTER].suspend, parent == Parent::Suspended);
        }
    }
}
