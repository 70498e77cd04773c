//! What is wrong with a host or a target is told to whoever asks.

use crate::bad_input::{Disk, said};
use crate::odin::{get, incarnations};
use crate::stage::{IDUNN, Stage};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use test_support::eventually_blocking;

/// Sends a signal to the only process of the service.
fn signal(stage: &Stage, signal: Signal) {
    let [(_, pid)] = stage.processes()[..] else { panic!("one process: {:?}", stage.processes()) };
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

/// Waits until `idunn doctor` calls something wrong.
fn doctor_says(stage: &Stage, expected: &str) {
    eventually_blocking(expected, || {
        let output = stage.idunn(&["doctor"]);
        let told = said(&output);
        let wrong = told.lines().any(|line| line.starts_with("wrong") && line.contains(expected));
        if wrong && output.status.code() == Some(1) { Ok(()) } else { Err(told) }
    });
}

fn doctor_is_content(stage: &Stage) {
    eventually_blocking("a doctor with nothing to say", || {
        let output = stage.idunn(&["doctor"]);
        if output.status.success() { Ok(()) } else { Err(said(&output)) }
    });
}

#[test]
fn a_service_that_ends_while_the_disk_is_full_is_told_of() {
    let stage = Stage::with_ledger();
    let Some(disk) = Disk::under(&stage) else {
        println!("skipped: mounting a file system needs root");
        return;
    };
    let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    stage.serve_with(&[("IDUNN_LISTEN", listen.to_string())]);
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    doctor_is_content(&stage);
    assert_eq!(get(listen, "/healthz"), "ok\n");
    disk.fill();
    signal(&stage, Signal::KILL);
    eventually_blocking("what is wrong", || {
        let told = stage.must(&["status"]);
        let expected =
            ["ledger  gone", "no process of the admitted release runs", "cannot write its records", "No space"];
        if expected.iter().all(|text| told.contains(text)) { Ok(()) } else { Err(told) }
    });
    doctor_says(&stage, "No space left");
    doctor_says(&stage, "no process of the admitted release runs");
    // The daemon says it, too, as long as it has somewhere to.
    let unseen = stage.state("ledger")["unseen"].take();
    assert!(unseen.to_string().contains("No space left"), "{unseen}");
    assert!(get(listen, "/healthz").contains("No space left"));
    disk.empty();
    stage.settled("ledger");
    eventually_blocking("a service that is there", || {
        let told = stage.must(&["status"]);
        if told.contains("serving") && !told.contains("cannot") { Ok(()) } else { Err(told) }
    });
    stage.kill_daemon();
    drop(disk);
}

#[test]
fn a_write_lease_whose_record_was_lost_is_granted_and_shown_anew() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    fs::remove_file(stage.path("srv/ledger/runtime/write-lease.cc")).unwrap();
    // A new daemon looks at once.
    stage.serve();
    eventually_blocking("a write", || match stage.http("POST", "/entries", "more") {
        Ok((201, _)) => Ok(()),
        other => Err(format!("{other:?} {}", stage.log())),
    });
    eventually_blocking("a service that is ready", || {
        let told = incarnations(&stage, "ledger").remove(0);
        if told["ready"] == true { Ok(()) } else { Err(format!("{told:#}\n{}", stage.log())) }
    });
}

#[test]
fn a_service_that_does_not_answer_and_a_lost_binding_are_told_of() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    signal(&stage, Signal::STOP);
    doctor_says(&stage, "the service is not ready");
    signal(&stage, Signal::CONT);
    doctor_is_content(&stage);

    let (binding, kept) = (stage.binding("ledger"), stage.path("kept.toml"));
    fs::rename(&binding, &kept).unwrap();
    let expected = "its binding is gone";
    doctor_says(&stage, expected);
    assert!(stage.must(&["status"]).contains(expected) && stage.must(&["status", "ledger"]).contains(expected));
    let refused = said(&stage.provision(&["remove", "ledger", "--yes"]));
    assert!(refused.contains("bring its binding back") && refused.contains("`idunn down ledger`"), "{refused}");
    stage.must(&["down", "ledger"]);
    fs::rename(&kept, &binding).unwrap();
    let remove = ["remove", "ledger", "--yes"];
    stage.succeeded(&remove, stage.provision(&remove));
}

#[test]
fn a_link_that_leads_nowhere_is_told_of() {
    let stage = Stage::with_pages();
    stage.serve();
    stage.must(&["up", "pages"]);
    stage.settled("pages");
    doctor_is_content(&stage);
    fs::remove_file(stage.path("current")).unwrap();
    doctor_says(&stage, "leads nowhere: `idunn up pages --again` makes it anew");
    assert!(stage.must(&["status", "pages"]).contains("gone"));
    stage.must(&["up", "pages", "--again"]);
    doctor_is_content(&stage);
}

#[test]
fn logs_tell_a_failed_deployment_in_the_order_in_which_it_happened() {
    let stage = Stage::with_ledger();
    stage.serve();
    let unknown = said(&stage.idunn(&["logs", "lantern"]));
    assert!(unknown.contains("has no binding for lantern"), "{unknown}");
    stage.commit_broken();
    assert!(!stage.idunn(&["up", "ledger"]).status.success());
    stage.settled("ledger");
    let told = stage.must(&["logs", "ledger"]);
    let (build, end) = (told.find("--- build"), told.find("this cannot work"));
    assert!(build.is_some() && build < end, "{told}");
}

#[test]
fn who_cannot_see_how_things_are_is_told_so() {
    if !rustix::process::geteuid().is_root() {
        return; // Only root can be somebody else.
    }
    let stage = Stage::with_ledger();
    stage.serve();
    eventually_blocking("the daemon", || if stage.path("var/lib/idunn").exists() { Ok(()) } else { Err(()) });
    // Where it is built, others may not come.
    let public = tempfile::tempdir().unwrap();
    fs::set_permissions(public.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let program = public.path().join("idunn");
    fs::copy(IDUNN, &program).unwrap();
    let told = said(&stage.command_of(&program, &["doctor"]).uid(65_534).gid(65_534).output().unwrap());
    assert!(told.contains("Idunn belongs to root here") && !told.contains("no daemon"), "{told}");
}
