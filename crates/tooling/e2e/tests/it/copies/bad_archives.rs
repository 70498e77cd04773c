//! An import that is invalid, truncated or interrupted leaves nothing behind.

use super::{env_without_nodes, expect_error, file};
use anyhow::{Result, ensure};
use backup::archive::{Kind, Reader, Record, Writer};
use e2e::{Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write;

const UID: &str = "3f0c9a52-7c1e-4b0a-9d55-1f6f0e8a2b11";

fn object(path: &str, mut object: Value) -> Record {
    let segments: Vec<&str> = path.split('/').collect();
    let metadata = &mut object["metadata"];
    let defaults = [
        ("name", segments[3]),
        ("namespace", segments[2]),
        ("uid", UID),
        ("creationTimestamp", "2026-01-01T00:00:00Z"),
    ];
    for (field, value) in defaults.into_iter().filter(|(_, value)| *value != "_") {
        if metadata[field].is_null() {
            metadata[field] = value.into();
        }
    }
    Record::Object { path: path.to_owned(), json: object.to_string().into() }
}

pub(super) fn config_map(namespace: &str, name: &str, data: &str) -> Record {
    object(&format!("core/configmaps/{namespace}/{name}"), json!({"data": {"a": data}}))
}

/// A Deployment without a ReplicaSet. Its Pod is never scheduled.
pub(super) fn deployment() -> Record {
    let spec =
        json!({"schedulingGates": [{"name": "example.com/never"}], "containers": [{"name": "a", "image": e2e::IMAGE}]});
    let template = json!({"metadata": {"labels": {"app": "a"}}, "spec": spec});
    object(
        "apps/deployments/default/a",
        json!({"spec": {"selector": {"matchLabels": {"app": "a"}}, "template": template}}),
    )
}

pub(super) fn volume(name: &str, size: u64) -> Record {
    Record::File { path: name.to_owned(), size }
}

fn start_archive<W: Write>(output: W, spec: &Value) -> Result<Writer<W>> {
    let mut writer = Writer::new(output, Kind::Cluster, None)?;
    writer.write(&Record::Manifest(json!({"baseUid": UID, "spec": spec}).to_string().into()))?;
    Ok(writer)
}

pub(super) fn write_archive(path: &str, records: impl IntoIterator<Item = Record>) -> Result<()> {
    write_archive_with(path, &json!({}), records)
}

pub(super) fn write_archive_with(path: &str, spec: &Value, records: impl IntoIterator<Item = Record>) -> Result<()> {
    let mut writer = start_archive(File::create(path)?, spec)?;
    records.into_iter().try_for_each(|record| writer.write(&record))?;
    writer.finish()?;
    Ok(())
}

/// Lists the store keys and cluster directories whose names contain `text`. The keys are read from a backup.
fn traces(env: &TestEnv, text: &str) -> Result<Vec<String>> {
    let (path, state) = (file(env, "traces.backup"), env.directory().join("state"));
    env.run(&["admin", "backup", &path])?;
    let mut reader = Reader::open(File::open(&path)?)?;
    fs::remove_file(path)?;
    reader.decrypt_with(&vault::read_key_file(&state.join("encryption.key"), None)?)?;
    let directories = fs::read_dir(state.join("clusters")).into_iter().flatten().flatten();
    let mut names: Vec<String> = directories.map(|entry| format!("directory {:?}", entry.file_name())).collect();
    while let Some(record) = reader.next_record()? {
        if let Record::Entry(entry) = record {
            names.push(String::from_utf8_lossy(&entry.key).into_owned());
        }
    }
    names.retain(|name| name.contains(text));
    Ok(names)
}

#[test]
fn an_invalid_archive_is_rejected_with_its_cause_and_leaves_nothing() -> Result<()> {
    let env = env_without_nodes(Mode::InProcess)?;
    let path = file(&env, "bad.cluster");
    let crd = |group: &str, plural: &str| {
        let versions =
            json!([{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]);
        let spec =
            json!({"group": group, "scope": "Cluster", "names": {"plural": plural, "kind": "A"}, "versions": versions});
        object(&format!("apiextensions.k8s.io/customresourcedefinitions/_/{plural}.{group}"), json!({"spec": spec}))
    };
    let service = |name: &str, ip: &str| {
        object(&format!("core/services/default/{name}"), json!({"spec": {"clusterIP": ip, "ports": [{"port": 80}]}}))
    };
    let data = |offset| Record::Data { offset, bytes: "x".into() };
    let entry = store::Entry {
        key: "lc/root".into(),
        value: "".into(),
        created: store::Revision(1),
        modified: store::Revision(1),
    };
    for (records, expected) in [
        (vec![object("socialweb.computer/nodeclaims/_/a", json!({}))], "cannot store objects of this kind"),
        (vec![object("core/secrets/root/default/a", json!({}))], "its path is malformed"),
        (vec![object("example.com/shirts/default/a", json!({}))], "no earlier CRD"),
        (vec![crd("socialweb.computer", "nodeclaims")], "this server's own group"),
        (vec![config_map("..", "a", "")], "metadata.namespace"),
        (vec![object("core/pods/default/a", json!({"metadata": {"uid": "../../logs"}}))], "must be a UUID"),
        (vec![object("apps/deployments/default/a", json!({"spec": {"replicas": "many"}}))], "cannot unmarshal"),
        (vec![object("apps/deployments/default/a", json!({"spec": {"replicas": -1}}))], "spec.replicas"),
        (vec![config_map("default", "a", ""); 2], "twice"),
        (vec![service("a", "10.96.7.7"), service("b", "10.96.7.7")], "of another Service"),
        (vec![service("a", "192.0.2.1")], "not in the valid range"),
        (vec![Record::Entry(entry)], "out of place"),
        (vec![volume("../../other/volumes/a.img", 4096)], "invalid name or size"),
        (vec![volume("a.img", 4096), data(4096)], "exceeds its size"),
        (vec![volume("a.img", 4096), data(0), volume("b.img", 101 << 30)], "storage limit"),
    ] {
        write_archive(&path, [config_map("default", "first", "")].into_iter().chain(records))?;
        expect_error(env.run(&["cluster", "import", &path, "rejected"]), expected)?;
    }
    write_archive(&path, [config_map("default", "a", "")])?;
    let bytes = fs::read(&path)?;
    fs::write(&path, &bytes[..bytes.len() - 1])?;
    expect_error(env.run(&["cluster", "import", &path, "rejected"]), "truncated")?;
    expect_error(env.run(&["admin", "restore", "--replace", &path]), "use `cluster import`")?;
    assert_eq!(traces(&env, "rejected")?, [""; 0]);
    env.teardown()
}

/// Imports the start of an archive through a pipe. Calls `interrupt` once the objects are in the store, then ends the
/// input. Returns the result of the import.
fn interrupt_import(env: &TestEnv, interrupt: impl FnOnce() -> Result<()>) -> Result<Result<String>> {
    let mut archive = Vec::new();
    let mut writer = start_archive(&mut archive, &json!({}))?;
    // A megabyte of data completes a block, so the server receives these records.
    let data = Record::Data { offset: 0, bytes: vec![1; 1 << 20].into() };
    for record in [deployment(), volume("a.img", 16 << 20), data] {
        writer.write(&record)?;
    }
    drop(writer);

    let mut command = std::process::Command::new(e2e::Artifacts::from_environment()?.program);
    command.args(["cluster", "import", "/dev/stdin", "partial", "--state"]).arg(env.directory().join("state"));
    let import = command.stdin(std::process::Stdio::piped()).stderr(std::process::Stdio::piped()).spawn()?;
    import.stdin.as_ref().map_or(Ok(()), |mut stdin| stdin.write_all(&archive))?;
    until("the staged volume", WAIT_TIMEOUT, || Ok(!traces(env, "directory \"partial")?.is_empty()))?;
    ensure!(traces(env, "r/apps/deployments/partial")?.len() == 1, "the objects are not staged");
    ensure!(env.root_kubectl().names(&["clusters,nodeclaims"])?.is_empty(), "the partial cluster is visible");
    interrupt()?;
    let output = import.wait_with_output()?;
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok(if output.status.success() { Ok(errors) } else { Err(anyhow::anyhow!(errors)) })
}

#[test]
fn an_import_stays_invisible_and_is_discarded_after_a_short_upload_or_a_crash() -> Result<()> {
    let env = env_without_nodes(Mode::ChildProcess)?;
    expect_error(interrupt_import(&env, || Ok(()))?, "truncated")?;
    assert_eq!(traces(&env, "partial")?, [""; 0]);

    let crashed = interrupt_import(&env, || {
        env.crash();
        Ok(())
    })?;
    expect_error(crashed, "the connection to the server failed")?;
    env.start()?;
    assert_eq!(traces(&env, "partial")?, [""; 0]);
    env.teardown()
}
