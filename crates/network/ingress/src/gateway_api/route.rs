//! Decodes the spec of a route.
//!
//! A malformed host name or match rejects the whole route, because the requests that it means are unknown. Any other
//! problem affects one rule, which keeps its matches and responds with 500. Its requests therefore never bypass a
//! filter through a less specific rule.

use super::filters::Filters;
use super::matches::Match;
use super::objects::{Problem, Reference, check_fields, decode, parse_hostname, parse_list};
use crate::timeouts::Timeouts;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// The limits of the standard CRDs.
const MAX_PARENTS: usize = 32;
const MAX_HOSTNAMES: usize = 16;
const MAX_RULES: usize = 16;
const MAX_MATCHES_PER_RULE: usize = 64;
const MAX_MATCHES_PER_ROUTE: usize = 128;
const MAX_BACKENDS: usize = 16;
const MAX_DURATION_PARTS: usize = 4;

pub(crate) struct RouteSpec<const KIND: usize> {
    /// The first well-formed `parentRefs`.
    pub(super) parents: Box<[Reference]>,
    pub(super) content: Result<Content, Problem>,
}

impl<const KIND: usize> RouteSpec<KIND> {
    pub(super) fn of_http_route(spec: &Value) -> Self {
        let content = parse_list(spec, "parentRefs", MAX_PARENTS, decode::<Reference>).and(Content::parse(spec));
        Self { parents: parse_parents(spec), content }
    }

    pub(super) fn of_unsupported_kind(spec: &Value, kind: &str) -> Self {
        let message = format!("the built-in controller does not serve {kind}s; use an HTTPRoute or a LoadBalancer");
        Self { parents: parse_parents(spec), content: Err(Problem::new("NotAllowedByListeners", message)) }
    }

    pub(super) fn hostnames(&self) -> &[Box<str>] {
        self.content.as_ref().map_or(&[], |content| &content.hostnames)
    }

    pub(super) fn rules(&self) -> &[Rule] {
        self.content.as_ref().map_or(&[], |content| &content.rules)
    }

    /// The rules that can be served.
    pub(super) fn actions(&self) -> impl Iterator<Item = &Arc<Action>> {
        self.rules().iter().filter_map(|rule| rule.action.as_ref().ok())
    }

    /// The number of parents, matches and backends.
    pub(super) fn entry_count(&self) -> usize {
        let matches: usize = self.rules().iter().map(|rule| rule.matches.len()).sum();
        self.parents.len() + matches + self.actions().map(|action| action.backends.len()).sum::<usize>()
    }
}

fn parse_parents(spec: &Value) -> Box<[Reference]> {
    let parents = spec["parentRefs"].as_array().into_iter().flatten().take(MAX_PARENTS);
    parents.filter_map(|parent| decode(parent).ok()).collect()
}

pub(super) struct Content {
    hostnames: Box<[Box<str>]>,
    rules: Box<[Rule]>,
}

impl Content {
    fn parse(spec: &Value) -> Result<Self, Problem> {
        let mut rules = parse_list(spec, "rules", MAX_RULES, Rule::parse)?;
        if rules.is_empty() {
            rules = Box::new([Rule { matches: Box::new([Match::default()]), action: Ok(Arc::default()) }]);
        }
        if rules.iter().map(|rule| rule.matches.len()).sum::<usize>() > MAX_MATCHES_PER_ROUTE {
            return Err(Problem::unsupported(format!("a route may have {MAX_MATCHES_PER_ROUTE} matches; split it")));
        }
        Ok(Self { hostnames: parse_list(spec, "hostnames", MAX_HOSTNAMES, parse_hostname)?, rules })
    }
}

pub(super) struct Rule {
    /// Never empty.
    pub(super) matches: Box<[Match]>,
    pub(super) action: Result<Arc<Action>, Problem>,
}

impl Rule {
    fn parse(rule: &Value) -> Result<Self, Problem> {
        let mut matches = parse_list(rule, "matches", MAX_MATCHES_PER_RULE, Match::parse)?;
        if matches.is_empty() {
            matches = Box::new([Match::default()]);
        }
        Ok(Self { matches, action: Action::parse(rule).map(Arc::new) })
    }
}

/// The handling of the requests that match a rule.
#[derive(Default)]
pub(crate) struct Action {
    pub(crate) filters: Filters,
    pub(super) backends: Box<[WeightedBackend]>,
    pub(crate) timeouts: Timeouts,
}

impl Action {
    fn parse(rule: &Value) -> Result<Self, Problem> {
        check_fields(rule, &["name", "matches", "filters", "backendRefs", "timeouts"])?;
        Ok(Self {
            filters: Filters::parse(rule)?,
            backends: parse_list(rule, "backendRefs", MAX_BACKENDS, WeightedBackend::parse)?,
            timeouts: Timeouts {
                request: parse_timeout(rule, "request")?,
                backend_request: parse_timeout(rule, "backendRequest")?,
            },
        })
    }

    /// Picks a backend in proportion to its weight. `random` must be uniformly distributed.
    pub(crate) fn pick_backend(&self, random: u64) -> Option<&WeightedBackend> {
        let total: u64 = self.backends.iter().map(|backend| u64::from(backend.weight)).sum();
        let (point, mut end) = (random.checked_rem(total)?, 0);
        self.backends.iter().find(|backend| {
            end += u64::from(backend.weight);
            point < end
        })
    }
}

pub(crate) struct WeightedBackend {
    pub(crate) service: Reference,
    pub(crate) filters: Filters,
    weight: u32,
}

impl WeightedBackend {
    fn parse(backend: &Value) -> Result<Self, Problem> {
        check_fields(backend, &["group", "kind", "namespace", "name", "port", "weight", "filters"])?;
        let weight = decode::<Option<u32>>(&backend["weight"])?.unwrap_or(1);
        Ok(Self { service: decode(backend)?, filters: Filters::parse(backend)?, weight })
    }
}

/// Decodes a field of a rule's `timeouts`. Zero disables the timeout.
fn parse_timeout(rule: &Value, field: &str) -> Result<Option<Duration>, Problem> {
    let Some(text) = decode::<Option<String>>(&rule["timeouts"][field])? else { return Ok(None) };
    let invalid = || Problem::unsupported(format!("timeouts.{field} must be a duration such as 1m30s"));
    let timeout = parse_duration(&text).ok_or_else(invalid)?;
    Ok(if timeout.is_zero() { None } else { Some(timeout) })
}

/// Parses the API's subset of Go durations: up to four numbers, each with the unit `h`, `m`, `s` or `ms`.
fn parse_duration(mut text: &str) -> Option<Duration> {
    let mut total = Duration::ZERO;
    for _ in 0..MAX_DURATION_PARTS {
        let (digits, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
        let units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000)];
        let (rest, milliseconds) = units.into_iter().find_map(|(unit, size)| Some((rest.strip_prefix(unit)?, size)))?;
        let count: u64 = digits.parse().ok().filter(|_| digits.len() <= 5)?;
        total += Duration::from_millis(count * milliseconds);
        if rest.is_empty() {
            return Some(total);
        }
        text = rest;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn durations_have_up_to_four_parts() {
        for (text, milliseconds) in [
            ("0s", Some(0)),
            ("1h2m3s4ms", Some(3_723_004)),
            ("1s1s1s1s1s", None),
            ("100000h", None),
            ("1.5s", None),
            ("15", None),
            ("s", None),
            ("", None),
        ] {
            assert_eq!(parse_duration(text), milliseconds.map(Duration::from_millis), "{text}");
        }
    }

    #[test]
    fn backends_are_picked_in_proportion_to_their_weights() {
        let backends = json!([{"name": "a", "weight": 3}, {"name": "none", "weight": 0}, {"name": "b"}]);
        let action = Action::parse(&json!({"backendRefs": backends})).unwrap();
        let picked: String = (0..8).map(|random| &*action.pick_backend(random).unwrap().service.name).collect();
        assert_eq!(picked, "aaabaaab");
        let drained = Action::parse(&json!({"backendRefs": [{"name": "none", "weight": 0}]})).unwrap();
        assert!(drained.pick_backend(7).is_none());
    }
}
