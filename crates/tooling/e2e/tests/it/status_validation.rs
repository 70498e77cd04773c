//! Sends the same writes to the status and the other subresources of every built-in kind to this API server and to
//! kube-apiserver, and compares which of them each accepts. No controllers run, so only the test changes the objects.

mod cases;
mod mutations;
pub(crate) mod servers;

use anyhow::{Result, ensure};
use apimachinery::builtin;
use cases::{Case, Subject};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Deserialize;
use serde_json::json;
use servers::{Api, KubeApiserver, MERGE_PATCH};

const CONCURRENT_CASES: usize = 4;

/// An entry of `differences.yaml`: writes that the servers deliberately treat differently.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Difference {
    kinds: Vec<String>,
    /// Prefixes of the names of the cases.
    cases: Vec<String>,
    accepted_here: bool,
    reason: String,
}

/// A case that only one server accepts.
struct Mismatch {
    kind: String,
    case: Case,
    accepted_here: bool,
    /// The message of the other server.
    refusal: String,
}

impl Difference {
    fn covers(&self, mismatch: &Mismatch) -> bool {
        self.accepted_here == mismatch.accepted_here
            && self.kinds.contains(&mismatch.kind)
            && self.cases.iter().any(|prefix| mismatch.case.name.starts_with(prefix))
    }
}

/// Creates the subject's object on both servers, and runs its cases.
async fn compare(subject: &Subject, here: &Api, upstream: &Api) -> Result<Vec<Mismatch>> {
    let (collection, path) = (subject.collection_path()?, subject.path()?);
    for api in [here, upstream] {
        api.send("POST", &collection, servers::JSON, &subject.object).await?.require_success(&path)?;
        if let Some(status) = &subject.stored {
            let patch = json!({"status": status});
            api.send("PATCH", &format!("{path}/status"), MERGE_PATCH, &patch).await?.require_success(&path)?;
        }
    }
    let (kind, path) = (&subject.definition()?.gvk.kind, &path);
    let run = |case: Case| async move {
        let path = format!("{path}/{}?dryRun=All", case.subresource);
        let (own, theirs) = tokio::try_join!(
            here.send(case.method, &path, case.media_type, &case.body),
            upstream.send(case.method, &path, case.media_type, &case.body),
        )?;
        ensure!(own.code < 500, "{kind}, {}: {own:?}", case.name);
        if case.name == cases::SAMPLE {
            own.require_success(&path)?;
            theirs.require_success(&path)?;
        }
        let (accepted_here, is_mismatch) = (own.is_success(), own.is_success() != theirs.is_success());
        let refusal = if accepted_here { theirs.message } else { own.message };
        Ok(is_mismatch.then(|| Mismatch { kind: kind.clone(), case, accepted_here, refusal }))
    };
    let results: Vec<_> = stream::iter(subject.cases()?).map(run).buffered(CONCURRENT_CASES).try_collect().await?;
    Ok(results.into_iter().flatten().collect())
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn verdicts_match_kube_apiserver() -> Result<()> {
        let subjects = Subject::load_all()?;
        for definition in builtin::all().iter().filter(|definition| definition.subresources.status) {
            let is_walked = subjects.iter().any(|subject| subject.is_of(definition) && subject.sample.is_some());
            ensure!(is_walked, "no entry has a sample status for {:?}", definition.gvk);
        }
        let (_server, here) = servers::start_own().await?;
        let upstream = KubeApiserver::start().await?;
        let mut mismatches = Vec::new();
        for subject in &subjects {
            mismatches.extend(compare(subject, &here, &upstream.api).await?);
        }

        // kube-apiserver publishes required fields, enums and list keys, but enforces them for few statuses. This
        // server enforces all of them, so that a client that is generated from the schemas can decode every object.
        mismatches.retain(|mismatch| mismatch.accepted_here || !mismatch.case.violates_schema);
        let differences: Vec<Difference> = cases::load("differences.yaml")?;
        let is_listed = |mismatch: &Mismatch| differences.iter().any(|difference| difference.covers(mismatch));
        let mut failures = Vec::new();
        for Mismatch { kind, case, accepted_here, refusal } in mismatches.iter().filter(|mismatch| !is_listed(mismatch))
        {
            let server = if *accepted_here { "kube-apiserver" } else { "this server" };
            failures.push(format!("{kind}, {}: only {server} refuses it: {refusal:.200}", case.name));
        }
        for difference in &differences {
            if !mismatches.iter().any(|mismatch| difference.covers(mismatch)) {
                failures.push(format!("this difference no longer exists: {}", difference.reason));
            }
        }
        ensure!(failures.is_empty(), "{} verdicts are unexpected:\n{}", failures.len(), failures.join("\n"));
        Ok(())
    }
}
