//! Compiles the RBAC objects of a cluster, one at a time and within a memory limit.

use super::aggregation::{Aggregator, Member};
use super::{Grant, Rule, Rules, Subject, parse_rules};
use crate::cache::compiled::Footprint;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum memory of the compiled rules of one cluster.
pub(crate) const MAX_RULES_BYTES: usize = 32 << 20;
/// The memory of a role or a binding, apart from its lists.
const OBJECT_BYTES: usize = 512;
/// The memory of a binding's subject, apart from its name.
const SUBJECT_BYTES: usize = 256;

/// Collects roles and bindings.
#[derive(Default)]
pub(crate) struct Compiler {
    /// The rules and the name of each ClusterRole, in the order of `members`.
    cluster_roles: Vec<(String, Vec<Rule>)>,
    members: Vec<Member>,
    /// The rules of the Roles, by namespace and name.
    roles: HashMap<(String, String), Vec<Rule>>,
    bindings: Vec<Binding>,
    bytes: usize,
    is_incomplete: bool,
}

struct Binding {
    /// `None` for a ClusterRoleBinding.
    namespace: Option<Arc<str>>,
    name: String,
    role_kind: String,
    role_name: String,
    subjects: Vec<Subject>,
}

impl Compiler {
    /// Adds a role or a binding. Returns `false` if it does not fit into [`MAX_RULES_BYTES`]. It then grants nothing.
    pub(crate) fn add(&mut self, object: &Value) -> bool {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (name, namespace) = (text(&object["metadata"]["name"]), object["metadata"]["namespace"].as_str());
        let (rules, subjects) = (parse_rules(object), parse_subjects(object, namespace));
        let is_binding = object["roleRef"].is_object();
        let member = (!is_binding && namespace.is_none()).then(|| Member::new(object));
        let (role_kind, role_name) = (text(&object["roleRef"]["kind"]), text(&object["roleRef"]["name"]));
        let subject_bytes = |(Subject::User(name) | Subject::Group(name)): &Subject| SUBJECT_BYTES + name.len();
        let bytes = OBJECT_BYTES
            + name.len()
            + role_name.len()
            + rules.iter().map(Rule::memory_bytes).sum::<usize>()
            + subjects.iter().map(subject_bytes).sum::<usize>()
            + member.as_ref().map_or(0, Member::memory_bytes);
        if self.bytes + bytes > MAX_RULES_BYTES {
            self.is_incomplete = true;
            return false;
        }
        self.bytes += bytes;
        if let Some(member) = member {
            self.cluster_roles.push((name, rules));
            self.members.push(member);
        } else if is_binding {
            self.bindings.push(Binding { namespace: namespace.map(Arc::from), name, role_kind, role_name, subjects });
        } else {
            self.roles.insert((namespace.unwrap_or_default().to_owned(), name), rules);
        }
        true
    }

    /// Resolves the bindings. A binding to a role that does not exist grants nothing.
    ///
    /// An aggregated ClusterRole gets the rules of the roles that it selects. Its own `rules` field may be stale, because
    /// a controller fills it, and is used only if aggregation exceeds its limit.
    pub(crate) fn finish(mut self) -> Rules {
        let mut compiled = Rules { is_incomplete: self.is_incomplete, ..Rules::default() };
        let mut aggregator = Aggregator::new(&self.members);
        for (index, ((name, rules), member)) in self.cluster_roles.into_iter().zip(&self.members).enumerate() {
            let sources = if member.is_aggregated() { aggregator.resolve(index) } else { None };
            self.bytes += sources.as_deref().map_or(0, size_of_val);
            compiled.cluster_roles.insert(name, index);
            compiled.add_role(rules, sources);
        }
        let roles: HashMap<_, _> =
            self.roles.into_iter().map(|(key, rules)| (key, compiled.add_role(rules, None))).collect();
        // A decision's reason names the first binding that allows the request.
        self.bindings.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        for Binding { namespace, name, role_kind, role_name, subjects } in self.bindings {
            let role = match (role_kind.as_str(), &namespace) {
                ("ClusterRole", _) => compiled.cluster_roles.get(&role_name),
                ("Role", Some(namespace)) => roles.get(&(namespace.to_string(), role_name.clone())),
                _ => None,
            };
            let Some(&role) = role else { continue };
            let source: Arc<str> = match &namespace {
                Some(namespace) => format!("RoleBinding \"{name}/{namespace}\" of {role_kind} {role_name:?}"),
                None => format!("ClusterRoleBinding {name:?} of {role_kind} {role_name:?}"),
            }
            .into();
            for subject in subjects {
                let grant = Grant { namespace: namespace.clone(), role, source: Arc::clone(&source) };
                compiled.grants.entry(subject).or_default().push(grant);
            }
        }
        compiled.footprint = Footprint::new(self.bytes);
        compiled
    }
}

fn parse_subjects(binding: &Value, namespace: Option<&str>) -> Vec<Subject> {
    let parse = |subject: &Value| {
        let name = subject["name"].as_str().unwrap_or_default();
        match subject["kind"].as_str()? {
            "User" => Some(Subject::User(name.to_owned())),
            "Group" => Some(Subject::Group(name.to_owned())),
            "ServiceAccount" => {
                let account_namespace = subject["namespace"].as_str().or(namespace).unwrap_or_default();
                Some(Subject::User(format!("system:serviceaccount:{account_namespace}:{name}")))
            }
            _ => None,
        }
    };
    binding["subjects"].as_array().into_iter().flatten().filter_map(parse).collect()
}
