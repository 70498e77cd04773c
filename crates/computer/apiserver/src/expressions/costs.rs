//! What the rules of a schema may cost when a definition brings them. Pure.
//!
//! Source: the limits that the Kubernetes documentation of CustomResourceDefinitions names under "Validation rules", in
//! upstream's words.

/// What one expression may be estimated to cost, for all values of an object that it looks at.
const MAX_OF_ONE: u64 = 10_000_000;
/// What all expressions of a schema may be estimated to cost together.
const MAX_OF_ALL: u64 = 100_000_000;
/// Expressions that are named when all together cost too much.
const MAX_NAMED: usize = 4;
/// One that costs less is no reason for that.
const LEAST_NAMED: u64 = MAX_OF_ALL / 100;

/// What the expressions of a schema are estimated to cost.
#[derive(Debug, Default)]
pub(super) struct Costs {
    total: u64,
    /// What cost most, and where it is written.
    dearest: Vec<(u64, String)>,
}

impl Costs {
    /// Adds an expression; returns why it costs too much, if it does.
    pub(super) fn add(&mut self, what: &str, path: &str, cost: u64) -> Option<String> {
        self.total = self.total.saturating_add(cost);
        if cost >= LEAST_NAMED {
            self.dearest.push((cost, path.to_owned()));
            self.dearest.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            self.dearest.truncate(MAX_NAMED);
        }
        (cost > MAX_OF_ONE).then(|| exceeds(&format!("estimated {what} cost"), cost, MAX_OF_ONE))
    }

    /// What is wrong with all of them together: where, below the schema, and why.
    pub(super) fn too_much(self) -> Vec<(String, String)> {
        if self.total <= MAX_OF_ALL {
            return Vec::new();
        }
        let share = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        let total = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        let named = self.dearest.into_iter().map(|(_, path)| (path, share.to_owned()));
        named.chain([(String::new(), exceeds(total, self.total, MAX_OF_ALL))]).collect()
    }
}

fn exceeds(what: &str, cost: u64, most: u64) -> String {
    // How much it is exactly matters only when it is close.
    let factor = cost as f64 / most as f64;
    let factor = match factor {
        _ if factor > 100.0 => "more than 100x".to_owned(),
        _ if factor < 1.5 => format!("{factor:.6}x"),
        _ => format!("{factor:.1}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}
