//! Tests when VMs are rented, reused, kept and released.

use super::fixture::*;
use jiff::{SignedDuration, Timestamp};
use rental::Phase::{Ended, Ready, Starting};
use serde_json::json;
use std::sync::atomic::Ordering;
use std::time::Duration;
use test_support::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const NAMED: &str = "-o SetEnv=LC_SESSION=work";

#[tokio::test]
async fn a_named_vm_is_shared_survives_a_restart_and_is_replaced_after_it_ends() {
    let mut fixture = Fixture::start(|_| {}).await;
    let (first, mut second) = tokio::join!(fixture.hold(NAMED), fixture.hold(NAMED));
    let before_exit = Timestamp::now();
    outcome(first).await.expect(0, "", "");
    eventually("the idle time to start", || async {
        let remaining = fixture.vms.expiry(0).duration_since(before_exit);
        if remaining >= SignedDuration::from_mins(5) { Ok(()) } else { Err(remaining) }
    })
    .await;
    assert!(fixture.vms.expiry(0) <= Timestamp::now() + SignedDuration::from_mins(5));

    let _open_input = second.stdin.take();
    fixture.restart().await;
    assert_ne!(outcome(second).await.code, Some(0));
    fixture.run(NAMED, "echo ok").await.expect(0, "ok\n", "Reusing VM ssh-work");
    fixture.wait_for_phases(&[Ready]).await;

    fixture.vms.update("0", |rental| rental.phase = Ended);
    fixture.run(NAMED, "true").await.expect(0, "", "Waiting for bids");
    fixture.wait_for_phases(&[Ended, Ready]).await;

    fixture.vms.update("1", |rental| rental.labels.clear());
    fixture.run(NAMED, "true").await.expect(1, "", "choose another name");
}

#[tokio::test]
async fn variables_reach_the_request_and_a_kept_vm_can_be_revisited() {
    let fixture = Fixture::start(|options| options.vm_memory_mib = Some(512)).await;
    let start = Timestamp::now();
    let variables =
        [("LC_KEEP_VM", "1"), ("LC_VM_NAME", "box"), ("LC_POLICY", "under-4-cpus"), ("LC_POLICY_ARGS", "maxCpus=2")];
    let connection = fixture.connect().await;
    let mut channel = connection.channel_open_session().await.unwrap();
    for (name, value) in variables {
        channel.set_env(false, name, value).await.unwrap();
    }
    channel.exec(false, "true").await.unwrap();
    let mut stderr = String::new();
    bounded(channel.make_reader_ext(Some(1)).read_to_string(&mut stderr)).await.unwrap();
    let request = json!(fixture.vms.requests.lock()[0]);
    let fields = ["vmName", "policy", "policyArgs", "memory"].map(|field| &request[field]);
    assert_eq!(json!(fields), json!(["box", "under-4-cpus", {"maxCpus": "2"}, "512M"]));

    let hint = stderr.split_whitespace().find(|word| word.starts_with("LC_SESSION=")).expect(&stderr);
    fixture.run(&format!("-o SetEnv={hint}"), "true").await.expect(0, "", "Reusing VM");
    fixture.wait_for_phases(&[Ready]).await;
    assert!(fixture.vms.expiry(0) >= start + SignedDuration::from_hours(24));
}

#[tokio::test]
async fn a_running_session_renews_a_short_lease_and_a_disconnect_releases_the_vm() {
    let fixture = Fixture::start(|options| options.lease_duration = Duration::from_secs(2)).await;
    let mut ssh = fixture.hold("").await;
    let first = fixture.vms.expiry(0);
    eventually("a renewal", || async { if fixture.vms.expiry(0) > first { Ok(()) } else { Err(first) } }).await;
    assert!(fixture.vms.expiry(0) <= Timestamp::now() + SignedDuration::from_secs(2));
    ssh.kill().await.unwrap();
    fixture.wait_for_phases(&[Ended]).await;
}

#[tokio::test]
async fn ctrl_c_releases_a_booting_vm_and_the_end_of_a_rental_is_explained() {
    let fixture = Fixture::start(|_| {}).await;
    let end = |id: &str, message: &str| {
        let end =
            test_support::from_value(json!({"outcome": "no_bids", "expired": false, "message": message})).unwrap();
        fixture.vms.update(id, |rental| (rental.phase, rental.end) = (Ended, Some(end)));
    };
    let mut ssh = fixture.hold("").await;
    let _open_input = ssh.stdin.take();
    end("0", "the host failed");
    outcome(ssh).await.expect(1, "", "has ended: the host failed");

    fixture.vms.is_slow.store(true, Ordering::SeqCst);
    let ssh = fixture.spawn("", USER, "true");
    fixture.wait_for_phases(&[Ended, Starting]).await;
    end("1", "no bidder is online");
    outcome(ssh).await.expect(1, "", "error: cannot rent a VM: no bidder is online");

    let mut ssh = fixture.spawn("-tt -o SetEnv=LC_KEEP_VM=1", USER, "");
    fixture.wait_for_phases(&[Ended, Ended, Starting]).await;
    ssh.stdin.as_mut().unwrap().write_all(b"\x03").await.unwrap();
    outcome(ssh).await.expect(130, "", "");
    fixture.wait_for_phases(&[Ended; 3]).await;
}

#[tokio::test]
async fn a_session_ends_at_its_time_limit() {
    let fixture = Fixture::start(|options| options.session_lifetime = Duration::from_secs(1)).await;
    fixture.vms.is_slow.store(true, Ordering::SeqCst);
    fixture.run("", "true").await.expect(1, "", "reached its limit of 1s");
    fixture.wait_for_phases(&[Ended]).await;
}
