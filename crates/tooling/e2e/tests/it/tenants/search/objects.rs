//! The cases that store objects with one grown field, and then send the requests that read them.

use super::super::client::{Api, Reply};
use super::calls::concurrently;
use super::fields::{self, Field, Scope};
use super::meter::Meter;
use super::scene::{Account, Scene};
use super::template::Template;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

/// The parts of an object that no schema describes, and its references to the scene.
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/tenants/search/examples.yaml");
/// The fields for which the server accepts no template. Their grown objects test only the refusal.
const REFUSED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/tenants/search/refused.txt");
const MAX_REPAIRS: usize = 40;
/// Just below the limit on an object.
const MAX_OBJECT_BYTES: usize = 1_000_000;
/// An object that has reached another limit first is copied until it reaches one of these.
const MAX_COPIES: usize = 40;
const MAX_CHARGE_OF_COPIES: u64 = 48 << 20;
/// A field that holds fewer elements is limited by validation, so further copies would only repeat it.
const MIN_ELEMENTS_FOR_COPIES: usize = 200;
const CONCURRENT_WRITES: usize = 16;

pub(super) struct GrownField {
    field: Field,
    template: Template,
    /// The server's response to the template, unless it has accepted it.
    refusal: Option<String>,
}

/// Returns a case for each selected field, and another with false booleans where its elements have any.
pub(super) fn generate(scene: &Scene, is_selected: impl Fn(&str) -> bool) -> Result<Vec<GrownField>> {
    let account = &scene.heavy;
    let examples: Value = yaml_serde::from_str(&std::fs::read_to_string(EXAMPLES)?)?;
    let mut cases = Vec::new();
    for field in fields::list([(Scope::Cluster, &account.cluster), (Scope::Workspace, &account.workspace)])? {
        if !is_selected(&field.name) {
            continue;
        }
        let mut template = Template::new(&field, &examples);
        let refusal = repair(account, &field, &mut template)?;
        if refusal.as_ref().is_some_and(|refusal| refusal.contains(fields::OPERATOR_ONLY)) {
            continue;
        }
        if refusal.is_none()
            && let Some(mut template) = template.with_false_booleans(&field)
        {
            let name = format!("{} with false booleans", field.name);
            let variant = Field { name, kind: field.kind.clone(), path: field.path.clone() };
            if repair(account, &variant, &mut template)?.is_none() {
                cases.push(GrownField { field: variant, template, refusal: None });
            }
        }
        cases.push(GrownField { field, template, refusal });
    }
    Ok(cases)
}

/// Requires that exactly the fields in [`REFUSED`] lack an accepted template.
pub(super) fn check_coverage(cases: &[GrownField]) -> Result<()> {
    let refused = std::fs::read_to_string(REFUSED)?;
    let mut listed: BTreeSet<&str> = refused.lines().filter(|line| !line.starts_with('#')).collect();
    let mut problems = String::new();
    for case in cases {
        if let Some(refusal) = &case.refusal
            && !listed.remove(case.name())
        {
            writeln!(problems, "{} needs an entry in examples.yaml: {refusal}", case.name())?;
        }
    }
    for name in listed {
        writeln!(problems, "remove {name} from refused.txt")?;
    }
    ensure!(problems.is_empty(), "{problems}");
    Ok(())
}

/// Changes the template until the server accepts it. Otherwise returns the last refusal.
fn repair(account: &Account, field: &Field, template: &mut Template) -> Result<Option<String>> {
    let mut refusal = String::new();
    for _ in 0..MAX_REPAIRS {
        let object = template.expand(field, &unique_name(), 0, 1);
        let reply = write(account, field, &object, true)?;
        if reply.status < 300 {
            return Ok(None);
        }
        let status: Value = serde_json::from_str(&reply.text).unwrap_or_default();
        refusal = format!("{} {:.300}", reply.status, status["message"].as_str().unwrap_or_default());
        let mut causes = status["details"]["causes"].as_array().into_iter().flatten();
        if !causes.any(|cause| template.repair(field, cause)) {
            break;
        }
    }
    Ok(Some(refusal))
}

fn unique_name() -> String {
    format!("g{:08x}", rand::random::<u32>())
}

fn api<'a>(account: &'a Account, field: &Field) -> &'a Api {
    match field.kind.scope {
        Scope::Cluster => &account.cluster,
        Scope::Workspace => &account.workspace,
    }
}

/// Creates the object. If only a subresource accepts the field, writes it afterwards.
fn write(account: &Account, field: &Field, object: &str, is_dry_run: bool) -> Result<Reply> {
    let api = api(account, field);
    let collection = &field.kind.collection;
    let object = object.replace("{node}", &account.node_name).replace("{request}", &account.certificate_request);
    let query = if is_dry_run { "?dryRun=All" } else { "" };
    let (subresource, pointer) = match field.path.as_slice() {
        [first, ..] if first == "status" && field.kind.has_status => ("status", "/status"),
        [_, second, ..] if second == "ephemeralContainers" => ("ephemeralcontainers", "/spec/ephemeralContainers"),
        _ => return api.send("POST", &format!("{collection}{query}"), "application/json", object),
    };
    let mut object: Value = serde_json::from_str(&object)?;
    let part = object.pointer_mut(pointer).map(Value::take).unwrap_or_default();
    let patch =
        pointer.split('/').rev().take_while(|step| !step.is_empty()).fold(part, |inner, step| json!({step: inner}));
    let path = format!("{collection}/{}", object["metadata"]["name"].as_str().unwrap_or_default());
    let created = api.post(collection, &object)?;
    if created.status >= 300 {
        return Ok(created);
    }
    let patched = api.patch(&format!("{path}/{subresource}{query}"), &patch)?;
    if is_dry_run || patched.status >= 300 {
        remove(api, &path)?;
    }
    Ok(patched)
}

/// Deletes an object, whatever its finalizers.
fn remove(api: &Api, path: &str) -> Result<()> {
    api.send("DELETE", &format!("{path}?gracePeriodSeconds=0"), "application/json", String::new())?;
    api.patch(path, &json!({"metadata": {"finalizers": null}}))?;
    Ok(())
}

impl GrownField {
    pub(super) fn name(&self) -> &str {
        &self.field.name
    }

    pub(super) fn run(&self, scene: &Scene, meter: &Meter) -> Result<String> {
        let mut stored = Vec::new();
        let mut description = self.store(scene, meter, &mut stored)?;
        if !stored.is_empty() {
            meter.wait_until_idle()?;
            for reader in &scene.readers {
                let affected = reader.usual * 2 + Duration::from_millis(10);
                let duration = reader.call.fastest_of(4, affected, &scene.heavy)?;
                if duration >= affected {
                    let name = reader.call.name();
                    write!(description, ", concurrently {name} ({duration:.0?}, usually {:.0?})", reader.usual)?;
                    meter.start_phase()?;
                    reader.call.crowd(&scene.heavy)?;
                }
            }
        }
        meter.check_retained()?;
        meter.resume_first_phase();
        for path in stored {
            remove(api(&scene.heavy, &self.field), &path)?;
        }
        Ok(description)
    }

    /// Stores the largest accepted object, and copies of it if it is small. Adds their paths to `stored`.
    fn store(&self, scene: &Scene, meter: &Meter, stored: &mut Vec<String>) -> Result<String> {
        let Self { field, template, .. } = self;
        let account = &scene.heavy;
        let object = |copy: usize, count: usize| template.expand(field, &unique_name(), copy * count, count);
        let element_bytes = object(1000, 100).len().saturating_sub(object(0, 0).len()).div_ceil(100).max(1);
        let mut count = MAX_OBJECT_BYTES / element_bytes;
        let mut concurrency = "";
        let reply = loop {
            let (reply, is_uncharged) = meter.exceeds_charge(|| write(account, field, &object(0, count), false))?;
            if is_uncharged && concurrency.is_empty() {
                concurrency = ", concurrent writes";
                concurrently(CONCURRENT_WRITES, || write(account, field, &object(0, count), true))?;
            }
            if reply.status < 300 || self.refusal.is_some() || count == 1 {
                break reply;
            }
            count = smaller_count(count, &reply.text);
        };
        if reply.status >= 300 {
            let is_expected = self.refusal.is_some() && reply.status != 401;
            ensure!(is_expected, "the case has measured nothing: {} {:.300}", reply.status, reply.text);
            return Ok(format!("{} for {count} elements{concurrency}", reply.status));
        }
        let mut replies = vec![reply];
        let needs_copies = count >= MIN_ELEMENTS_FOR_COPIES && count * element_bytes < MAX_OBJECT_BYTES / 2;
        while needs_copies && replies.len() < MAX_COPIES && meter.charged()? < MAX_CHARGE_OF_COPIES {
            replies.push(write(account, field, &object(replies.len(), count), false)?);
        }
        for reply in replies.into_iter().filter(|reply| reply.status < 300) {
            if let Some(name) = reply.ok()?["metadata"]["name"].as_str() {
                stored.push(format!("{}/{name}", field.kind.collection));
            }
        }
        Ok(format!("{} of {count} elements{concurrency}", stored.len()))
    }
}

/// The next count to try after a refusal: the limit that the message states, or a fraction of the last count.
fn smaller_count(count: usize, message: &str) -> usize {
    let numbers = |marker: &str| {
        let (_, rest) = message.split_once(marker)?;
        rest.split(|character: char| !character.is_ascii_digit()).next()?.parse::<usize>().ok()
    };
    let by_memory =
        numbers("would take about ").zip(numbers("the limit is ")).map(|(size, limit)| count * limit / size);
    let stated = by_memory.map(|count| count * 9 / 10).or(numbers("at most "));
    stated.filter(|stated| (1..count).contains(stated)).unwrap_or((count / 5).max(1))
}
