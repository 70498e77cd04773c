//! Tracks the blocks that a running VM writes to a disk, and copies them as of one instant.
//!
//! This completes a copy of the disk's file that was made while the VM was writing. It uses a QEMU dirty bitmap and an
//! incremental backup job, so the VM is never paused, and a crash of the control plane cannot leave it paused.

pub(crate) mod marks;

use crate::hotplug::{add_backup_target, block_node_name};
use crate::monitor::Monitor;
use serde_json::{Value, json};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const BITMAP: &str = "snapshot";
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Starts to track the writes to those of `files` that are attached.
pub(crate) fn track(monitor: &mut Monitor, files: &[PathBuf]) -> io::Result<()> {
    let nodes = query(monitor, "query-named-block-nodes", json!({"flat": true}))?;
    for name in files.iter().map(|file| block_node_name(file)).filter(|name| find(&nodes, "node-name", name).is_some())
    {
        // An interrupted snapshot may have left its state.
        clean_up(monitor, &name)?;
        monitor.execute("block-dirty-bitmap-add", &json!({"node": name, "name": BITMAP}), None)?;
    }
    Ok(())
}

/// Writes the changed blocks of each tracked file to its copy, and stops tracking. Returns those files.
pub(crate) fn copy(monitor: &mut Monitor, copies: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
    let nodes = query(monitor, "query-named-block-nodes", json!({"flat": true}))?;
    let (mut files, mut disks) = (Vec::new(), Vec::new());
    for (file, copy) in copies {
        let name = block_node_name(file);
        if let Some(node) = find(&nodes, "node-name", &name).filter(|node| has_bitmap(node)) {
            // QEMU requires both disks to have the same size, and the volume may have grown. QEMU is not trusted.
            let size = node["image"]["virtual-size"].as_u64().unwrap_or_default().min(file.metadata()?.len());
            copy.set_len(size)?;
            disks.push((name, copy.try_clone()?));
            files.push(file.clone());
        }
    }
    let names: Vec<String> = disks.iter().map(|(name, _)| name.clone()).collect();
    let result = if disks.is_empty() { Ok(()) } else { copy_to(monitor, disks) };
    let cleaned_up = names.iter().try_for_each(|name| clean_up(monitor, name));
    result.and(cleaned_up).map(|()| files)
}

fn copy_to(monitor: &mut Monitor, disks: Vec<(String, File)>) -> io::Result<()> {
    let mut actions = Vec::new();
    let mut names = Vec::new();
    for (name, copy) in disks {
        // A continuous backup that was interrupted since `track` may have left its job.
        end_job(monitor, &name)?;
        add_backup_target(monitor, &target_name(&name), copy)?;
        actions.push(backup_action(&name, &target_name(&name), BITMAP));
        names.push(name);
    }
    run_jobs(monitor, actions, names.iter().map(String::as_str))
}

/// Returns the action that starts the job of a block node. The job copies the blocks in `bitmap` to `target`.
fn backup_action(node: &str, target: &str, bitmap: &str) -> Value {
    let job = json!({
        "job-id": job_name(node), "device": node, "target": target, "sync": "incremental", "bitmap": bitmap,
        "auto-dismiss": false,
    });
    json!({"type": "blockdev-backup", "data": job})
}

/// Executes `actions` in a single transaction, and waits for the jobs of `nodes`.
fn run_jobs<'a>(monitor: &mut Monitor, actions: Vec<Value>, nodes: impl Iterator<Item = &'a str>) -> io::Result<()> {
    monitor.execute("transaction", &json!({"actions": actions}), None)?;
    for node in nodes {
        if let Some(error) = wait_for_job(monitor, &job_name(node), JOB_TIMEOUT)? {
            return Err(io::Error::other(format!("cannot copy the changed blocks of a volume: {error}")));
        }
    }
    Ok(())
}

/// Waits until a job has concluded, and returns its error.
fn wait_for_job(monitor: &mut Monitor, id: &str, timeout: Duration) -> io::Result<Option<String>> {
    let deadline = Instant::now() + timeout;
    loop {
        let jobs = query(monitor, "query-jobs", json!({}))?;
        let job = find(&jobs, "id", id).ok_or_else(|| io::Error::other("QEMU has lost a backup job"))?;
        if job["status"] == "concluded" {
            return Ok(job["error"].as_str().map(str::to_owned));
        }
        if Instant::now() > deadline {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "QEMU did not finish copying a volume in time"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Removes the job, the targets and the snapshot's bitmap of a block node, if they exist.
fn clean_up(monitor: &mut Monitor, name: &str) -> io::Result<()> {
    end_job(monitor, name)?;
    let nodes = query(monitor, "query-named-block-nodes", json!({"flat": true}))?;
    if find(&nodes, "node-name", name).is_some_and(has_bitmap) {
        monitor.execute("block-dirty-bitmap-remove", &json!({"node": name, "name": BITMAP}), None)?;
    }
    Ok(())
}

/// Removes the job and the targets of a block node, if they exist. A job prevents a resize and a detachment.
pub(crate) fn end_job(monitor: &mut Monitor, name: &str) -> io::Result<()> {
    let job = job_name(name);
    if find(&query(monitor, "query-jobs", json!({}))?, "id", &job).is_some() {
        // This fails if the job has concluded, which is the usual case.
        let _ = monitor.execute("job-cancel", &json!({"id": job}), None);
        wait_for_job(monitor, &job, CANCEL_TIMEOUT)?;
        monitor.execute("job-dismiss", &json!({"id": job}), None)?;
    }
    let nodes = query(monitor, "query-named-block-nodes", json!({"flat": true}))?;
    for target in [logged_name(name), log_name(name), target_name(name)] {
        if find(&nodes, "node-name", &target).is_some() {
            monitor.execute("blockdev-del", &json!({"node-name": target}), None)?;
        }
    }
    Ok(())
}

fn job_name(node: &str) -> String {
    format!("job-{node}")
}

fn target_name(node: &str) -> String {
    format!("copy-{node}")
}

fn log_name(node: &str) -> String {
    format!("log-{node}")
}

/// The block node that writes to both the target and the log.
fn logged_name(node: &str) -> String {
    format!("logged-{node}")
}

fn has_bitmap(node: &Value) -> bool {
    find(&node["dirty-bitmaps"], "name", BITMAP).is_some()
}

fn query(monitor: &mut Monitor, command: &str, arguments: Value) -> io::Result<Value> {
    monitor.execute(command, &arguments, None)
}

/// Finds the element of a JSON array whose `field` equals `value`.
fn find<'a>(array: &'a Value, field: &str, value: &str) -> Option<&'a Value> {
    array.as_array()?.iter().find(|element| element[field] == value)
}
