//! Selects the rule for the OIDC token of a job, and warns about rules that select other jobs than they seem to.

use super::Rule;
use serde_json::Value;

/// The claims that name the trigger of a job in GitHub and in GitLab.
const EVENT_CLAIMS: [&str; 2] = ["event_name", "pipeline_source"];
/// GitHub runs this event for the pull requests of any user, with the claims of the default branch.
const TARGET_EVENT: &str = "pull_request_target";

impl Rule {
    fn pins(&self, claim: &str) -> bool {
        self.claims.contains_key(claim)
    }

    fn pins_branch_without_event(&self) -> bool {
        (self.pins("ref") || self.pins("ref_path")) && !EVENT_CLAIMS.iter().any(|claim| self.pins(claim))
    }

    /// A pull request's job can have the `ref` of a protected branch: in GitHub after the merge, and in GitLab from a fork.
    fn accepts(&self, claims: &Value) -> bool {
        if claims["event_name"] == TARGET_EVENT && !self.pins("event_name") {
            return false;
        }
        if is_pull_request(claims) && self.pins_branch_without_event() {
            return false;
        }
        self.matches(claims)
    }

    /// Whether this rule has all claims of `other`, and more.
    fn is_narrower_than(&self, other: &Self) -> bool {
        self.claims.len() > other.claims.len()
            && other.claims.iter().all(|(name, value)| self.claims.get(name) == Some(value))
    }

    /// Whether one token can match both rules.
    fn overlaps(&self, other: &Self) -> bool {
        self.issuer == other.issuer
            && self.claims.iter().all(|(name, value)| other.claims.get(name).is_none_or(|other| other == value))
    }
}

fn is_pull_request(claims: &Value) -> bool {
    let mut events = EVENT_CLAIMS.iter().filter_map(|claim| claims[*claim].as_str());
    events.any(|event| event.contains("pull_request") || event.contains("merge_request"))
}

/// Returns the index of the rule that applies: the newest of the narrowest. `rules` are ordered by age, oldest first.
pub(crate) fn select(rules: &[&Rule], claims: &Value) -> Option<usize> {
    let accepting: Vec<usize> = (0..rules.len()).filter(|index| rules[*index].accepts(claims)).collect();
    let is_narrowest = |index: &usize| !accepting.iter().any(|other| rules[*other].is_narrower_than(rules[*index]));
    accepting.iter().copied().rfind(is_narrowest)
}

/// Returns the message for a token that no rule accepts. It is not verified yet, so the message reveals no rule.
pub(crate) fn refusal(claims: &Value) -> String {
    let hint = if claims["event_name"] == TARGET_EVENT {
        "a rule must name event_name=pull_request_target, and then accepts the pull requests of any user"
    } else if is_pull_request(claims) {
        "see `token list`. A pull request's job matches no rule that names a branch but no event"
    } else {
        "see `token list`"
    };
    format!("no rule of the account accepts this OIDC token; {hint}")
}

/// Returns the warnings about a new rule. `existing` has the names of the account's other rules.
pub(crate) fn warnings(new: &Rule, existing: &[(&str, &Rule)]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, rule) in existing.iter().filter(|(_, rule)| new.overlaps(rule)) {
        if new.claims == rule.claims {
            warnings.push(format!("this rule hides the rule {name}, which has the same claims; revoke that one"));
        } else if !new.is_narrower_than(rule) && !rule.is_narrower_than(new) {
            warnings.push(format!(
                "this rule hides the rule {name} from a job that matches both; give both a claim that tells them apart"
            ));
        }
    }
    let is_gitlab = new.pins("project_id") || new.pins("project_path");
    if is_gitlab && new.claims.get("ref").is_some_and(|value| value.starts_with("refs/")) {
        warnings.push("GitLab's ref is a short name such as main, so no job matches; use ref_path".to_owned());
    }
    if new.pins_branch_without_event() {
        let claim = if is_gitlab { "pipeline_source" } else { "event_name" };
        warnings.push(format!("other events than a push also run on this branch; add the claim {claim}=push"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const ISSUER: &str = "https://ci.test";

    /// Parses `NAME=VALUE` pairs, and adds the repository.
    fn claims(text: &str) -> Value {
        let mut claims = json!({"repository_id": "7"});
        for (name, value) in text.split(' ').filter_map(|pair| pair.split_once('=')) {
            claims[name] = value.into();
        }
        claims
    }

    fn rule(text: &str) -> Rule {
        serde_json::from_value(json!({"issuer": ISSUER, "claims": claims(text)})).unwrap()
    }

    fn select_for(rules: &[Rule], job: &str) -> Option<usize> {
        select(&rules.iter().collect::<Vec<_>>(), &claims(&format!("iss={ISSUER} {job}")))
    }

    #[test]
    fn a_renewed_preview_rule_does_not_hide_production_and_no_pull_request_gets_it() {
        let rules = [rule(""), rule("ref=refs/heads/main"), rule("")];
        for (job, expected) in [
            ("event_name=push ref=refs/heads/main", Some(1)),
            ("event_name=push ref=refs/heads/topic", Some(2)),
            ("event_name=pull_request ref=refs/pull/7/merge", Some(2)),
            ("event_name=pull_request ref=refs/heads/main", Some(2)),
            ("pipeline_source=merge_request_event ref=refs/heads/main", Some(2)),
            ("event_name=pull_request_target ref=refs/heads/main", None),
            ("repository_id=8 event_name=push ref=refs/heads/main", None),
        ] {
            assert_eq!(select_for(&rules, job), expected, "{job}");
        }
    }

    #[test]
    fn a_rule_that_names_the_event_accepts_it() {
        for job in ["event_name=pull_request_target", "event_name=pull_request ref=refs/heads/main"] {
            assert_eq!(select_for(&[rule(job)], job), Some(0), "{job}");
        }
    }

    #[test]
    fn only_a_doubtful_rule_gets_a_warning() {
        let previews = rule("event_name=pull_request");
        for (new, expected) in [
            ("event_name=push ref=refs/heads/main", None),
            ("event_name=pull_request workflow=tests", None),
            ("repository_id=8 event_name=pull_request", None),
            ("event_name=pull_request", Some("has the same claims")),
            ("workflow=tests", Some("a job that matches both")),
            ("repository_id=8 ref=refs/heads/main", Some("event_name=push")),
            ("repository_id=8 project_id=8 pipeline_source=push ref=refs/heads/main", Some("use ref_path")),
        ] {
            let found = warnings(&rule(new), &[("previews", &previews)]);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{new}: {found:?}");
            assert!(found.concat().contains(expected.unwrap_or_default()), "{new}: {found:?}");
        }
    }
}
