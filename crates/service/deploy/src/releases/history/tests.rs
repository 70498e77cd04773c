use super::*;
use crate::objects::DEPLOYED_AT_ANNOTATION;
use crate::releases::SUBMISSION_ANNOTATION;
use serde_json::json;

fn template(run: &str, submission: Option<Value>) -> Value {
    let mut template = json!({
        "metadata": {"labels": {}, "annotations": {DEPLOYED_AT_ANNOTATION: run}},
        "spec": {"containers": [{"name": "app", "image": format!("shop:{run}")}]},
    });
    if let Some(mut submission) = submission {
        submission["deployedAt"] = run.into();
        template["metadata"]["annotations"][SUBMISSION_ANNOTATION] = submission.to_string().into();
    }
    template
}

fn submitted(run: &str) -> Value {
    template(run, Some(json!({"origin": "Deploy", "author": "ann.test"})))
}

fn deployment(template: &Value) -> Value {
    json!({"metadata": {"name": "shop"}, "spec": {"template": template}})
}

/// Returns the history after the Deployment has had each template, with that outcome.
fn history(steps: &[(Value, Outcome)]) -> History {
    let mut history = History { records: Vec::new(), current: 0 };
    for (template, outcome) in steps {
        let last_number = history.records.first().map_or(0, |record| record.number);
        history = History::new(&deployment(template), history.records, last_number);
        history.records[history.current].outcome = *outcome;
    }
    history
}

fn number(record: Option<&Record>) -> Option<u64> {
    record.map(|record| record.number)
}

#[test]
fn a_run_starts_from_the_release_that_works() {
    let first = (submitted("1"), Outcome::Worked);
    for outcome in [Outcome::Pending, Outcome::Failed] {
        let history = history(&[first.clone(), (submitted("2"), outcome)]);
        assert_eq!((history.current().number, history.base().number, number(history.fallback())), (2, 1, Some(1)));
        assert_eq!(history.current().description.changes, ["image"]);
        assert_eq!(history.health().pending_release, (outcome == Outcome::Pending).then_some(2));
        assert_eq!(history.gate_of("2"), (outcome == Outcome::Failed).then_some(false));
    }
    let returned = history(&[first.clone(), (submitted("2"), Outcome::Failed), first]);
    assert_eq!((returned.records.len(), returned.current().number), (2, 1));
    assert_eq!(returned.health(), Health { failure: None, failed_release: Some(2), pending_release: None });
    assert_eq!((returned.gate_of("1"), returned.gate_of("2"), returned.gate_of("3")), (Some(true), Some(false), None));

    let failed_first = history(&[(submitted("1"), Outcome::Failed)]);
    assert_eq!((failed_first.base().number, failed_first.gate_of("1")), (1, Some(true)));
    assert!(failed_first.health().failure.is_some());
}

#[test]
fn an_edit_with_kubectl_is_a_release_that_is_kept_and_never_undone() {
    let mut edited = submitted("1");
    edited["spec"]["containers"][0]["env"] = json!([{"name": "MODE", "value": "debug"}]);
    let history = history(&[(submitted("1"), Outcome::Worked), (edited, Outcome::Pending)]);
    let description = &history.current().description;
    assert_eq!((description.origin, description.author.as_deref()), (Origin::Edit, None));
    assert_eq!(description.changes, ["variable MODE"]);
    assert_eq!((history.base().number, number(history.fallback())), (2, None));
}

#[test]
fn a_preview_does_not_return_to_its_source() {
    let preview = template("2", Some(json!({"origin": "Deploy", "replacesSource": true})));
    let history = history(&[(submitted("1"), Outcome::Worked), (preview, Outcome::Failed)]);
    assert_eq!((history.base().number, number(history.fallback())), (1, None));
}

#[test]
fn a_rollback_skips_failed_releases_and_repetitions_of_the_current_one() {
    let returned = template("4", Some(json!({"origin": "Return", "source": 2})));
    let history = history(&[
        (submitted("1"), Outcome::Worked),
        (submitted("2"), Outcome::Worked),
        (submitted("3"), Outcome::Failed),
        (returned, Outcome::Worked),
    ]);
    assert_eq!((number(history.previous()), history.newest_run().number), (Some(1), 3));
}

#[test]
fn a_failed_return_keeps_the_volumes_to_which_a_container_may_have_written() {
    let returned = template("3", Some(json!({"origin": "Return", "source": 1})));
    let mut history =
        history(&[(submitted("1"), Outcome::Worked), (submitted("2"), Outcome::Failed), (returned, Outcome::Failed)]);
    assert_eq!(number(history.fallback()), Some(1));
    history.records[1].findings.has_run = true;
    assert_eq!(number(history.fallback()), None);
}

#[test]
fn many_failures_do_not_push_the_working_releases_out() {
    let outcome = |run| if run <= 5 { Outcome::Worked } else { Outcome::Failed };
    let history = history(&Vec::from_iter((1..=20).map(|run| (submitted(&run.to_string()), outcome(run)))));
    let excess: Vec<u64> = history.split_excess().1.iter().map(|record| record.number).collect();
    assert_eq!(excess, [10, 9, 8, 7, 6, 2, 1]);
}

#[test]
fn an_app_without_records_has_the_releases_of_its_replica_sets() {
    let set = |revision: &str| json!({"metadata": {"annotations": {REVISION_ANNOTATION: revision}}, "spec": {"template": template(revision, None)}});
    let sets = ["7", "5", "4"].map(set);
    let summary =
        |history: History| Vec::from_iter(history.records.iter().map(|record| (record.number, record.outcome)));
    let mut untouched = deployment(&template("7", None));
    untouched["metadata"]["annotations"] = json!({"socialweb.computer/complete-releases": "4"});
    untouched["status"] = json!({"conditions": [{"reason": "NewReplicaSetAvailable"}]});
    let expected = [(7, Outcome::Worked), (5, Outcome::Replaced), (4, Outcome::Worked)];
    assert_eq!(summary(History::of_replica_sets(&untouched, &sets)), expected);
    let derived = History::of_replica_sets(&untouched, &sets).records;
    let stored = derived.iter().map(|record| Record::parse(record.to_object(&untouched)).unwrap().unwrap());
    assert_eq!(Vec::from_iter(stored.map(|record| record.findings.is_assumed)), [true, false, true]);

    // The first run after an upgrade can precede the first pass over a hibernated cluster.
    objects::replace_template(&mut untouched, submitted("8"));
    untouched["metadata"]["generation"] = 2.into();
    let history = History::of_replica_sets(&untouched, &sets);
    assert_eq!((history.current().number, number(history.fallback())), (8, Some(7)));
}

#[test]
fn a_record_from_a_tenant_or_a_later_version_is_not_used() {
    let object = |format: u64, template: Value| json!({"revision": 1, "data": {"format": format, "release": {}, "spec": {"template": template}}});
    assert!(Record::parse(object(1, submitted("1"))).unwrap().is_some());
    for template in
        [json!("text"), json!({"metadata": 1, "spec": {}}), json!({"spec": {"containers": [{"resources": []}]}})]
    {
        assert!(Record::parse(object(1, template)).unwrap().is_none());
    }
    assert!(Record::parse(object(2, submitted("1"))).unwrap_err().to_string().contains("upgrade the server"));
}

#[test]
fn a_release_whose_record_is_refused_has_worked_and_is_the_fallback_of_the_next_one() {
    let stored = history(&[(submitted("1"), Outcome::Worked)]).records;
    let mut app = deployment(&submitted("2"));
    let mut refused = History::new(&app, stored.clone(), 1).current().clone();
    refused.findings.speaks_http = true;
    app["metadata"]["annotations"][record::UNSTORED_ANNOTATION] = refused.to_object(&app).to_string().into();
    let history = History::new(&app, stored.clone(), 1);
    let current = history.current();
    assert_eq!((current.number, current.outcome, &current.findings), (2, Outcome::Worked, &refused.findings));
    assert_eq!(current.object_name, None);

    app["spec"]["template"] = submitted("3");
    let history = History::new(&app, stored, 1);
    assert_eq!((history.current().number, history.base().number, number(history.fallback())), (3, 2, Some(2)));
    // The annotation is ignored once the objects exist.
    assert_eq!(History::new(&app, history.records, 3).records.len(), 3);
}

#[test]
fn a_record_names_the_digest_that_its_tag_had() {
    let app = deployment(&submitted("1"));
    let mut release = History::new(&app, Vec::new(), 0).current().clone();
    assert_eq!(record::pinned_image(&release.to_object(&app)), None);
    release.findings.digest = Some("sha256:abc".to_owned());
    assert_eq!(record::pinned_image(&release.to_object(&app)).as_deref(), Some("shop:1@sha256:abc"));
    assert_eq!(record::pinned_image(&app), None);
}

#[test]
fn a_list_shows_a_pending_release_before_and_after_its_record_is_stored() {
    let entry = |number, outcome, is_current| Entry { number, outcome, cause: None, is_return: false, is_current };
    let app = deployment(&submitted("2"));
    for (entries, pending_release) in [
        (vec![entry(1, Outcome::Worked, false)], Some(2)),
        (vec![entry(1, Outcome::Worked, false), entry(2, Outcome::Pending, true)], Some(2)),
        (vec![entry(1, Outcome::Worked, false), entry(2, Outcome::Worked, true)], None),
    ] {
        assert_eq!(Health::of_entries(&app, entries), Health { pending_release, ..Health::default() });
    }
}
