//! The history of an app: its stored records, and those that the controller has yet to store.
//!
//! Clients and the controller derive the same history from the same objects, so no reader waits for the controller.

use super::record::{self, Description, Record, revisions};
use super::{HASH_LABEL, Origin, Outcome, Submission, changes};
use crate::objects::{self, NAME_LABEL, managed_selector, template_deployed_at};
use crate::{Error, NAMESPACE, elements, list_path, secrets, text};
use controller_runtime::{Client, ClientError, ListOptions};
use serde::Deserialize;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";
/// The history keeps this many of the newest releases, and [`KEPT_WORKING`] of those that have worked.
const KEPT_NEWEST: usize = 10;
const KEPT_WORKING: usize = 3;
const MAX_CAUSE_CHARS: usize = 1024;

pub(crate) struct History {
    /// Newest first, and never empty.
    pub(crate) records: Vec<Record>,
    /// The position of the release that the Deployment runs: the newest one, or the last one that worked.
    current: usize,
}

impl History {
    pub(crate) async fn read(client: &Client, deployment: &Value) -> Result<Self, Error> {
        let selector = format!("{},{NAME_LABEL}={}", managed_selector(), text(&deployment["metadata"]["name"]));
        let mut objects = revisions(client).list(NAMESPACE, &ListOptions::labels(selector)).await?;
        objects.retain(|object| is_owned_by(object, deployment));
        let last_number = objects.iter().filter_map(|object| object["revision"].as_u64()).max().unwrap_or(0);
        let mut records = Vec::new();
        for object in objects {
            records.extend(Record::parse(object)?);
        }
        if last_number == 0 {
            return Ok(Self::of_replica_sets(deployment, &list_replica_sets(client, deployment).await?));
        }
        Ok(Self::new(deployment, records, last_number))
    }

    /// Adds a record for the Deployment's template, unless that is the newest or the last working one.
    pub(crate) fn new(deployment: &Value, mut records: Vec<Record>, mut last_number: u64) -> Self {
        if let Some(unstored) = Record::of_deployment(deployment)
            && unstored.number > last_number
        {
            last_number = unstored.number;
            records.push(unstored);
        }
        records.sort_by_key(|record| Reverse(record.number));
        let template = &deployment["spec"]["template"];
        let last_working = records.iter().position(|record| record.outcome == Outcome::Worked);
        let mut candidates = [0].into_iter().chain(last_working);
        let found = candidates.find(|index| records.get(*index).is_some_and(|record| record.template == *template));
        if found.is_none() {
            let record = describe(deployment, template.clone(), last_number.saturating_add(1), &records);
            records.insert(0, record);
        }
        Self { records, current: found.unwrap_or(0) }
    }

    /// Derives the history of an app without records, as version 0.1.4 has left it. There, a release has worked if its
    /// rollout has finished.
    pub(crate) fn of_replica_sets(deployment: &Value, replica_sets: &[Value]) -> Self {
        let current = &deployment["spec"]["template"];
        let complete = objects::complete_releases(deployment);
        let mut records = Vec::new();
        let mut number = 0;
        for set in replica_sets.iter().rev() {
            let template = template_of(set);
            if template == *current {
                continue;
            }
            number = revision_of(set).max(number + 1);
            let has_worked = complete.contains(&template_deployed_at(&template));
            let outcome = if has_worked { Outcome::Worked } else { Outcome::Replaced };
            let mut record = Record { outcome, ..describe(deployment, template, number, &records) };
            record.findings.is_assumed = has_worked;
            records.insert(0, record);
        }
        let own_set = replica_sets.iter().find(|set| template_of(set) == *current);
        let mut record =
            describe(deployment, current.clone(), own_set.map_or(0, revision_of).max(number + 1), &records);
        // While the old Pods of an app with a volume stop, the condition still describes them.
        let has_pods = ["updatedReplicas", "readyReplicas"].map(|field| deployment["status"][field].as_u64() > Some(0));
        let has_started = own_set.is_some() && (Submission::of(current).is_none() || has_pods == [true; 2]);
        if has_started && objects::has_finished_rollout(deployment) {
            record.outcome = Outcome::Worked;
            record.findings.is_assumed = true;
        }
        records.insert(0, record);
        Self { records, current: 0 }
    }

    pub(crate) fn current(&self) -> &Record {
        &self.records[self.current]
    }

    pub(crate) fn has_stored_record(&self) -> bool {
        self.records.iter().any(|record| record.object_name.is_some())
    }

    pub(crate) fn last_working(&self) -> Option<&Record> {
        self.records.iter().find(|record| record.outcome == Outcome::Worked)
    }

    /// The newest release that is not the server's return from another one.
    pub(crate) fn newest_run(&self) -> &Record {
        self.records.iter().find(|record| record.description.origin != Origin::Return).unwrap_or(self.current())
    }

    /// Whether a release of the run with this time has had the outcome.
    fn has_outcome(&self, deployed_at: &str, outcome: Outcome) -> bool {
        self.records.iter().any(|record| record.outcome == outcome && record.deployed_at() == deployed_at)
    }

    /// The submission of the current release, while no release of its run has worked. The controller undoes only such a
    /// release, so it never undoes an edit of one that works.
    pub(crate) fn trial(&self) -> Option<Submission> {
        let submission = Submission::of(&self.current().template)?;
        (!self.has_outcome(&submission.deployed_at, Outcome::Worked)).then_some(submission)
    }

    /// The release to which the controller returns if the current one fails.
    pub(crate) fn fallback(&self) -> Option<&Record> {
        let trial = self.trial()?;
        // A further return would remove volumes that have data.
        let has_written = self.current().findings.has_run || self.newest_run().findings.has_run;
        let is_final = trial.origin == Origin::Return && self.current().outcome == Outcome::Failed && has_written;
        if trial.replaces_source || is_final { None } else { self.last_working() }
    }

    /// Whether the Pods of the run with this time may get traffic. `None` if that depends on their answers.
    pub(crate) fn gate_of(&self, deployed_at: &str) -> Option<bool> {
        // A release that has passed has replaced the earlier Pods, so it also serves while its project returns.
        let has_passed = |record: &Record| record.findings.has_passed && record.deployed_at() == deployed_at;
        if self.has_outcome(deployed_at, Outcome::Worked) || self.records.iter().any(has_passed) {
            return Some(true);
        }
        if deployed_at == self.current().deployed_at() {
            return match self.fallback() {
                Some(_) => (self.current().outcome == Outcome::Failed).then_some(false),
                None => Some(true),
            };
        }
        // A run that this history lacks is newer than it.
        (self.last_working().is_some() && self.has_outcome(deployed_at, Outcome::Failed)).then_some(false)
    }

    /// The release from which a run takes the settings that it omits. Without a working one, that is the current one.
    pub(crate) fn base(&self) -> &Record {
        let current = self.current();
        if self.trial().is_some() || current.outcome == Outcome::Failed {
            return self.last_working().unwrap_or(current);
        }
        current
    }

    /// The last release that has worked, apart from the current one and its repetitions. The server's release for a changed
    /// URL is a repetition too.
    pub(crate) fn previous(&self) -> Option<&Record> {
        let is_url_change = |record: &Record| record.description.origin == Origin::UrlChange;
        let mut current = self.current();
        if is_url_change(current) {
            let repeated =
                self.records.iter().find(|record| record.outcome == Outcome::Worked && !is_url_change(record));
            current = repeated.unwrap_or(current);
        }
        let is_other =
            |record: &Record| !is_url_change(record) && record.original_number() != current.original_number();
        self.records.iter().find(|record| record.outcome == Outcome::Worked && is_other(record))
    }

    /// Divides the records into those that the history keeps, and the others.
    pub(crate) fn split_excess(&self) -> (Vec<&Record>, Vec<&Record>) {
        let mut kept = Vec::new();
        let mut excess = Vec::new();
        let mut working_count = 0;
        for (index, record) in self.records.iter().enumerate() {
            let has_worked = record.outcome == Outcome::Worked;
            working_count += usize::from(has_worked);
            if index < KEPT_NEWEST || (has_worked && working_count <= KEPT_WORKING) {
                kept.push(record);
            } else {
                excess.push(record);
            }
        }
        (kept, excess)
    }

    pub(crate) fn health(&self) -> Health {
        let current = self.current();
        let newest = self.newest_run();
        Health::new(
            (current.number, current.outcome, current.findings.cause.as_deref()),
            (newest.number, newest.outcome),
        )
    }
}

/// The failed and pending releases that a list of apps shows.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Health {
    pub(crate) failure: Option<String>,
    pub(crate) failed_release: Option<u64>,
    pub(crate) pending_release: Option<u64>,
}

/// The fields of a record from which the [`Health`] follows.
struct Entry {
    number: u64,
    outcome: Outcome,
    cause: Option<String>,
    is_return: bool,
    is_current: bool,
}

impl Health {
    fn new((current, outcome, cause): (u64, Outcome, Option<&str>), (newest, newest_outcome): (u64, Outcome)) -> Self {
        let cause = cause.unwrap_or("the release has failed").chars().take(MAX_CAUSE_CHARS).collect();
        Self {
            failure: (outcome == Outcome::Failed).then_some(cause),
            failed_release: (newest != current && newest_outcome == Outcome::Failed).then_some(newest),
            pending_release: matches!(outcome, Outcome::Pending | Outcome::Replaced).then_some(current),
        }
    }

    /// Returns the health of an app with these stored records. It agrees with [`History::health`].
    fn of_entries(deployment: &Value, mut entries: Vec<Entry>) -> Self {
        entries.extend(Record::of_deployment(deployment).map(|record| Entry {
            number: record.number,
            outcome: record.outcome,
            cause: None,
            is_return: record.description.origin == Origin::Return,
            is_current: record.template == deployment["spec"]["template"],
        }));
        entries.sort_by_key(|entry| Reverse(entry.number));
        let Some(current) = entries.iter().find(|entry| entry.is_current) else {
            let pending_release = entries.first().map(|last| last.number.saturating_add(1));
            return Self { pending_release, ..Self::default() };
        };
        let newest = entries.iter().find(|entry| !entry.is_return).unwrap_or(current);
        Self::new((current.number, current.outcome, current.cause.as_deref()), (newest.number, newest.outcome))
    }

    /// Reads the health of several apps with one list, and keeps no template. The keys are the Deployments' UIDs.
    pub(crate) async fn list(client: &Client, deployments: &[Value]) -> Result<BTreeMap<String, Self>, ClientError> {
        #[derive(Deserialize)]
        struct Head {
            metadata: Value,
            #[serde(default)]
            revision: u64,
            #[serde(default)]
            data: Value,
        }
        let templates: BTreeMap<&str, &Value> = deployments
            .iter()
            .map(|deployment| (text(&deployment["metadata"]["uid"]), &deployment["spec"]["template"]))
            .collect();
        let mut entries_by_owner: BTreeMap<String, Vec<Entry>> = BTreeMap::new();
        let add = |head: Head| {
            let owner = text(&head.metadata["ownerReferences"][0]["uid"]);
            let Some(template) = templates.get(owner) else { return };
            let (outcome, findings) = record::judgement(&head.metadata);
            entries_by_owner.entry(owner.to_owned()).or_default().push(Entry {
                number: head.revision,
                outcome,
                cause: findings.cause,
                is_return: head.data["release"]["origin"] == "Return",
                is_current: head.data["spec"]["template"] == **template,
            });
        };
        revisions(client).list_partial(NAMESPACE, &ListOptions::labels(managed_selector()), add).await?;
        let mut health = BTreeMap::new();
        for deployment in deployments {
            if let Some((uid, entries)) = entries_by_owner.remove_entry(text(&deployment["metadata"]["uid"])) {
                health.insert(uid, Self::of_entries(deployment, entries));
            }
        }
        Ok(health)
    }
}

/// Makes the record of a template that follows the `earlier` ones, which are ordered newest first.
fn describe(deployment: &Value, template: Value, number: u64, earlier: &[Record]) -> Record {
    let mut description = Description::default();
    let mut changed = Vec::new();
    let submission = Submission::of(&template);
    if !secrets::reads_shared(&template, text(&deployment["metadata"]["name"])) {
        description.secret = submission.as_ref().and_then(|submission| submission.secret.clone());
    }
    let has_image_volumes = |template: &Value| Submission::of(template).is_some_and(|run| run.has_image_volumes);
    let is_edit = earlier.iter().any(|record| {
        record.deployed_at() == template_deployed_at(&template)
            && has_image_volumes(&record.template) == has_image_volumes(&template)
    });
    if let Some(submission) = submission
        && !is_edit
    {
        let action = if submission.origin == Origin::Return { "return" } else { "rollback" };
        changed.extend(submission.source.map(|source| format!("{action} to release {source}")));
        // The first release has no earlier command to differ from.
        let is_change = |key: &&String| !earlier.is_empty() || !key.starts_with(objects::ARGUMENT_KEY_PREFIX);
        changed.extend(submission.changed_secrets.iter().filter(is_change).map(|key| changes::describe_key(key)));
        changed.extend(submission.replicas.map(|_| "replicas".to_owned()));
        let source = earlier.iter().find(|record| Some(record.number) == submission.source);
        description.source = source.map(Record::original_number).or(submission.source);
        description.origin = submission.origin;
        description.author = submission.author;
    }
    if let Some(before) = earlier.iter().find(|record| record.outcome == Outcome::Worked).or(earlier.first()) {
        changed.extend(changes::between(&before.template, &template));
    }
    if is_edit && changed.is_empty() {
        changed.push("an edit of the Deployment".to_owned());
    }
    description.changes = changes::shorten(changed);
    Record { number, template, description, ..Record::default() }
}

/// Lists the ReplicaSets of a Deployment, newest first.
pub(crate) async fn list_replica_sets(client: &Client, deployment: &Value) -> Result<Vec<Value>, ClientError> {
    let selector = format!("{NAME_LABEL}={}", text(&deployment["metadata"]["name"]));
    let list: Value = client.get_json(&list_path("/apis/apps/v1", "replicasets", &selector)).await?;
    let owned = elements(&list["items"]).iter().filter(|set| is_owned_by(set, deployment));
    let mut replica_sets: Vec<Value> = owned.cloned().collect();
    replica_sets.sort_by_key(|set| Reverse(revision_of(set)));
    Ok(replica_sets)
}

fn is_owned_by(object: &Value, deployment: &Value) -> bool {
    object["metadata"]["ownerReferences"][0]["uid"] == deployment["metadata"]["uid"]
}

/// A tenant can write any number into the annotation.
fn revision_of(replica_set: &Value) -> u64 {
    text(&replica_set["metadata"]["annotations"][REVISION_ANNOTATION]).parse::<u32>().unwrap_or(0).into()
}

fn template_of(replica_set: &Value) -> Value {
    let mut template = replica_set["spec"]["template"].clone();
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove(HASH_LABEL);
    }
    template
}

#[cfg(test)]
mod tests;
