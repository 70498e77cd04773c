//! Prints what the removal of a member or `logout --revoke-all` has ended, and what still grants access.

use crate::output::table;
use crate::program::PROGRAM;
use atproto::Did;
use serde::{Deserialize, Serialize};

/// The output of `removeMember` and `revokeAllAccess`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    #[serde(default)]
    revoked: Vec<Entry>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    adopted: Vec<Entry>,
    remaining_access: Vec<Entry>,
    unchecked: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    repeat: Vec<Repeat>,
}

/// A removed member whose access in an unchecked cluster is still to be revoked.
#[derive(Serialize, Deserialize)]
struct Repeat {
    member: Did,
    cluster: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    /// The owner, if the entry is in another account.
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<Did>,
    cluster: Option<String>,
    kind: String,
    namespace: Option<String>,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    author_unknown: bool,
}

impl Report {
    /// Whether no access is known to remain, and every cluster was read.
    pub(super) fn is_complete(&self) -> bool {
        self.remaining_access.is_empty() && self.unchecked.is_empty()
    }

    /// Each line of the result starts with a line break.
    pub(super) fn render(&self) -> String {
        let mut text = String::new();
        for (heading, entries) in [
            ("these are revoked", &self.revoked),
            ("these are now yours, and keep working", &self.adopted),
            ("these still grant access; delete those that you do not need", &self.remaining_access),
        ] {
            if !entries.is_empty() {
                text.push_str(&format!("\n{heading}:\n{}", render_entries(entries)));
            }
        }
        let commands: Vec<String> = self.remaining_access.iter().filter_map(Entry::removal_command).collect();
        if !commands.is_empty() {
            text.push_str(
                "\nothers may have created these, or depend on them; check each before you run its command:\n",
            );
            text.push_str(&commands.join("\n"));
        }
        if !self.unchecked.is_empty() {
            let clusters = self.unchecked.join(", ");
            text.push_str(&format!(
                "\nthese clusters could not be read; check their bindings and token Secrets: {clusters}"
            ));
        }
        if !self.repeat.is_empty() {
            text.push_str("\nstart those clusters, and run:");
            for Repeat { member, cluster } in &self.repeat {
                text.push_str(&format!("\n  {PROGRAM} member remove {member} --cluster {cluster} --revoke"));
            }
        }
        text
    }
}

fn cell(text: &Option<String>) -> String {
    text.as_deref().unwrap_or("-").to_owned()
}

fn render_entries(entries: &[Entry]) -> String {
    let row = |entry: &Entry| {
        let mut name = match &entry.id {
            Some(id) => format!("{} ({id})", entry.name),
            None if entry.author_unknown => format!("{} (author unknown)", entry.name),
            None => entry.name.clone(),
        };
        if let Some(owner) = &entry.account {
            name = format!("{name} in the account {owner}");
        }
        vec![cell(&entry.cluster), entry.kind.clone(), cell(&entry.namespace), name]
    };
    table(&["CLUSTER", "KIND", "NAMESPACE", "NAME"], &entries.iter().map(row).collect::<Vec<_>>())
}

impl Entry {
    /// Returns the command that removes an entry of the selected account.
    fn removal_command(&self) -> Option<String> {
        if self.account.is_some() {
            return None;
        }
        // The name of a binding may contain almost any character.
        let name = format!("'{}'", self.name.replace('\'', r"'\''"));
        let flag = |flag: &str, value: &Option<String>| {
            value.as_ref().map(|value| format!(" {flag} {value}")).unwrap_or_default()
        };
        match self.kind.as_str() {
            "Member" => Some(format!("  {PROGRAM} member remove {name}{}", flag("--cluster", &self.cluster))),
            "ClusterRoleBinding" | "RoleBinding" | "Secret" => {
                let kind = self.kind.to_lowercase();
                let cluster = cell(&self.cluster);
                Some(format!("  kubectl delete {kind}/{name}{}  # in {cluster}", flag("-n", &self.namespace)))
            }
            _ => None,
        }
    }
}
