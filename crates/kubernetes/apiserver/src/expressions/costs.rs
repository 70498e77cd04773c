//! Limits on the estimated cost of a CRD's validation rules.
//!
//! The limits and messages match Kubernetes; see "Validation rules" in its CustomResourceDefinition documentation.

/// Maximum estimated cost of one expression, summed over all values to which it applies.
const MAX_RULE_COST: u64 = 10_000_000;
/// Maximum estimated cost of all expressions in a schema.
const MAX_SCHEMA_COST: u64 = 100_000_000;
/// Maximum number of expressions that are reported when the schema exceeds its limit.
const MAX_REPORTED: usize = 4;
/// Cheaper expressions are not reported as contributors.
const MIN_REPORTED_COST: u64 = MAX_SCHEMA_COST / 100;

/// Accumulates the estimated costs of a schema's expressions.
#[derive(Debug, Default)]
pub(super) struct Costs {
    total: u64,
    /// The cost and path of the most expensive expressions.
    most_expensive: Vec<(u64, String)>,
}

impl Costs {
    /// Adds an expression. Returns an error message if it exceeds the per-rule limit.
    pub(super) fn add(&mut self, subject: &str, path: &str, cost: u64) -> Option<String> {
        self.total = self.total.saturating_add(cost);
        if cost >= MIN_REPORTED_COST {
            self.most_expensive.push((cost, path.to_owned()));
            self.most_expensive.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            self.most_expensive.truncate(MAX_REPORTED);
        }
        (cost > MAX_RULE_COST).then(|| over_budget_message(&format!("estimated {subject} cost"), cost, MAX_RULE_COST))
    }

    /// Returns `(path, message)` pairs if the total exceeds the limit. An empty path means the whole schema.
    pub(super) fn total_errors(self) -> Vec<(String, String)> {
        if self.total <= MAX_SCHEMA_COST {
            return Vec::new();
        }
        let contributor_message =
            "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        let total_subject = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        let contributors = self.most_expensive.into_iter().map(|(_, path)| (path, contributor_message.to_owned()));
        contributors.chain([(String::new(), over_budget_message(total_subject, self.total, MAX_SCHEMA_COST))]).collect()
    }
}

fn over_budget_message(subject: &str, cost: u64, max: u64) -> String {
    // Show more digits when the cost is close to the limit.
    let factor = cost as f64 / max as f64;
    let factor = match factor {
        _ if factor > 100.0 => "more than 100x".to_owned(),
        _ if factor < 1.5 => format!("{factor:.6}x"),
        _ => format!("{factor:.1}x"),
    };
    format!(
        "{subject} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}
