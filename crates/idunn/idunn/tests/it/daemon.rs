//! Tests of the daemon and the CLI, with real repositories, processes and endpoints.
//!
//! The sample targets are `ledger` (an HTTP service that stores numbered entries), `ticker` (a worker that appends to a
//! file), `clock` (a UDP service) and `pages` (a static site). A binding is the operator's configuration of a target.
//! The CLI calls a new process "the candidate", and a successful deployment "admitted". `start_daemon` kills any
//! running daemon first.

use crate::test_env::{SITE_RECIPE, TestEnv, deployed_instance_id, send_signal};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use test_support::eventually_blocking;

/// The results of [`run_client`].
#[derive(Debug, Default)]
pub(crate) struct ClientStats {
    pub(crate) acknowledged: BTreeMap<u64, String>,
    pub(crate) refused: usize,
    /// The longest time between acknowledged writes.
    pub(crate) longest_pause: Duration,
    failures: Vec<String>,
}

/// Writes entries to `ledger` and reads them back until `stop` is set.
pub(crate) fn run_client(env: &TestEnv, stop: &AtomicBool, name: &str) -> ClientStats {
    let (mut stats, mut last_ack) = (ClientStats::default(), Instant::now());
    for number in 0_u64.. {
        let entry = format!("{name} {number}");
        match env.http("POST", "/entries", &entry) {
            Ok((201, body)) => {
                stats.longest_pause = stats.longest_pause.max(last_ack.elapsed());
                last_ack = Instant::now();
                stats.acknowledged.insert(body.trim().parse().unwrap(), entry);
            }
            Ok((503, _)) => {
                stats.refused += 1;
                std::thread::sleep(Duration::from_millis(10));
            }
            other => stats.failures.push(format!("write: {other:?}")),
        }
        if let Some((number, entry)) = stats.acknowledged.last_key_value() {
            match env.http("GET", &format!("/entries/{number}"), "") {
                Ok((200, body)) if body.trim() == entry => {}
                other => stats.failures.push(format!("read of {number}: {other:?}")),
            }
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    stats
}

pub(crate) fn assert_no_lost_writes(env: &TestEnv, stats: &ClientStats) {
    assert_eq!(stats.failures, Vec::<String>::new(), "{}", env.daemon_log());
    for (number, entry) in &stats.acknowledged {
        assert_eq!(env.http("GET", &format!("/entries/{number}"), "").unwrap(), (200, format!("{entry}\n")));
    }
}

#[test]
fn a_new_daemon_adopts_and_restarts_services() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    let (first, pid) = env.processes()[0];
    assert_eq!(env.http_status("POST", "/entries", "kept"), 201);

    // The service keeps running without a daemon, and the next daemon adopts it.
    env.kill_daemon();
    assert_eq!(env.http_status("POST", "/entries", "kept too"), 201);
    assert!(env.run_ok(&["status"]).contains("No daemon"));
    env.start_daemon();
    eventually_blocking("the daemon", || {
        let output = env.run_ok(&["status"]);
        if output.contains("No daemon") { Err(output) } else { Ok(()) }
    });
    assert_eq!(deployed_instance_id(&env.wait_idle("ledger")), first.to_string());
    assert_eq!(env.processes(), [(first, pid)]);

    send_signal(pid, Signal::KILL);
    eventually_blocking("another process", || match env.processes()[..] {
        [(instance, _)] if instance != first => Ok(()),
        _ => Err(format!("{:#}\n{}", env.target_status("ledger"), env.daemon_log())),
    });
    env.wait_idle("ledger");
    assert_eq!(env.http("GET", "/entries/2", "").unwrap(), (200, "kept too\n".to_owned()));
    assert_eq!(env.http("POST", "/entries", "more").unwrap(), (201, "3\n".to_owned()));
}

#[test]
fn a_worker_without_a_network_is_replaced_stop_first() {
    let env = TestEnv::with_ticker();
    env.start_daemon();
    let ticks = || fs::read_to_string(env.path("srv/ticker/state/ticks")).unwrap_or_default();
    let mut writers = std::collections::BTreeSet::new();
    for release in ["first", "second"] {
        env.commit_notes(release);
        let status = env.run_ok(&["up", "ticker"]);
        assert!(status.contains("is admitted"), "{status}");
        env.wait_idle("ticker");
        assert_eq!(env.processes().len(), 1);
        let before = ticks().lines().count();
        eventually_blocking("more ticks", || match ticks().lines().count() {
            count if count > before => Ok(()),
            count => Err(count),
        });
        writers.insert(env.processes()[0].0);
        let status = &crate::odin::wait_until_published(&env, "ticker")[0];
        // `present` means that the process has proved its identity.
        assert_eq!((&status["present"], &status["ready"]), (&true.into(), &true.into()), "{status:#}");
    }
    assert_eq!(writers.len(), 2, "{}", ticks());
}

#[test]
fn a_udp_service_is_replaced_without_a_lost_reply() {
    let env = TestEnv::with_clock();
    env.start_daemon();
    env.run_ok(&["up", "clock"]);
    let client = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    client.connect(env.service_address).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let query_time = || {
        let mut response = [0; 64];
        client.send(b"what time is it?").unwrap();
        let count = client.recv(&mut response).unwrap();
        std::str::from_utf8(&response[..count]).unwrap().trim().parse::<u64>().unwrap()
    };
    let (first, stop) = (query_time(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let requests = scope.spawn(|| std::iter::from_fn(|| (!stop.load(Ordering::Relaxed)).then(&query_time)).count());
        env.commit_notes("second");
        env.run_ok(&["up", "clock"]);
        stop.store(true, Ordering::Relaxed);
        println!("{} answers meanwhile", requests.join().unwrap());
    });
    assert!(query_time() > first);
}

#[test]
fn a_new_process_that_cannot_prove_its_identity_times_out() {
    let env = TestEnv::with_ledger();
    let binding = fs::read_to_string(env.binding_path("ledger")).unwrap();
    // `warming` is the number of seconds that a new process has to answer a probe.
    fs::write(env.binding_path("ledger"), binding.replace("warming = 20", "warming = 2")).unwrap();
    fs::write(env.path("origin/ledger"), "#!/bin/sh\nexec sleep 600\n").unwrap();
    env.commit();
    env.start_daemon();
    let assert_times_out = |cause: &str| {
        let output = env.run_idunn(&["up", "ledger"]);
        let text = String::from_utf8(output.stdout).unwrap();
        let reason = format!("timed out while warming up: {cause}");
        assert!(output.status.code() == Some(1) && text.contains(&reason), "{reason}: {text}\n{}", env.daemon_log());
        assert!(env.daemon_log().contains(&reason), "{}", env.daemon_log());
        env.wait_idle("ledger");
    };
    let private_address = SocketAddr::new(env.service_address.ip(), env.service_address.port() + 1);
    assert_times_out(&format!("no answer from http://{private_address}: Connection refused"));

    // An unrelated server listens on the candidate's port.
    let listener = TcpListener::bind(private_address).unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let _ = client.read(&mut [0; 4096]);
            let _ = client.write_all(b"HTTP/1.0 200 OK\r\n\r\nHello!");
        }
    });
    assert_times_out("the response is not a valid ");
}

#[test]
fn host_problems_are_reported_before_the_build() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    // Cause two problems: the service's port is taken, and its public key file (`anchor.cc`) is missing.
    let occupant = TcpListener::bind(env.service_address).unwrap();
    fs::rename(env.path("srv/ledger/anchor.cc"), env.path("srv/ledger/lost.cc")).unwrap();
    let output = env.run_idunn(&["up", "ledger"]);
    let text = String::from_utf8(output.stdout).unwrap();
    for expected in
        ["this host is not ready", "`idunn-provision target ledger` creates it", "`ss -lntup` shows the listener"]
    {
        assert!(output.status.code() == Some(1) && text.contains(expected), "{expected}: {text}");
    }
    let log = env.run_ok(&["logs", "ledger", "--build"]);
    assert!(log.contains("this host is not ready") && !log.contains("sealed release"), "{log}");
    drop(occupant);
    fs::rename(env.path("srv/ledger/lost.cc"), env.path("srv/ledger/anchor.cc")).unwrap();
    env.run_ok(&["up", "ledger"]);
}

#[test]
fn a_static_target_is_deployed_and_rolled_back() {
    let env = TestEnv::with_pages();
    env.start_daemon();
    let served_page = || fs::read_to_string(env.path("current/pages/index.html")).unwrap();
    env.run_ok(&["up", "pages"]);
    assert_eq!(served_page(), "one");
    assert_eq!(fs::read_to_string(env.path("current/site.conf")).unwrap(), "of this host");
    env.commit_pages("two");
    env.run_ok(&["up", "pages"]);
    assert_eq!(served_page(), "two");
    env.run_ok(&["rollback", "pages"]);
    assert_eq!(served_page(), "one");
}

#[test]
fn a_service_that_becomes_a_site_leaves_no_route_behind() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    fs::create_dir(env.path("origin/pages")).unwrap();
    fs::write(env.path("origin/ledger.toml"), SITE_RECIPE.replace("target = \"pages\"", "target = \"ledger\""))
        .unwrap();
    env.commit_pages("one");
    let binding = fs::read_to_string(env.binding_path("ledger")).unwrap();
    // Turn the binding into one for a static site, keeping its repository and brake settings.
    let between = |begin: &str, end: &str| binding.split_once(begin).unwrap().1.split_once(end).unwrap().0;
    let target_dir = env.path("srv/ledger");
    let site = format!(
        "schema{}[workload]\ndriver = \"static-release\"\nrelease_root = \"{target_dir}/releases\"\n\
         current_link = \"{target_dir}/current\"\n[brakes]{}",
        between("schema", "[workload]"),
        between("[brakes]", "[deadlines]"),
        target_dir = target_dir.display()
    );
    fs::write(env.binding_path("ledger"), site).unwrap();
    env.run_ok(&["up", "ledger"]);
    eventually_blocking("the route to be withdrawn", || match TcpStream::connect(env.service_address) {
        Ok(_) => Err(env.daemon_log()),
        Err(_) => Ok(()),
    });
}

#[test]
fn invalid_requests_get_helpful_errors() {
    let env = TestEnv::with_ledger();
    for (arguments, expected) in [
        (&["up", "lantern"][..], "has no binding for lantern; known targets: ledger"),
        (&["up", "profile:some"], "known profiles: all"),
        (&["cancel", "ledger-00000000"], "neither queued nor in progress"),
        (&["rollback", "ledger"], "no release to roll back"),
        (&["status", "ledger"], "run `idunn up ledger`"),
    ] {
        let output = env.run_idunn(arguments);
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && text.contains(expected), "{arguments:?}: {text}");
    }
    // Without a daemon, a request stays queued and can be cancelled.
    let id = env.run_ok(&["up", "ledger", "--no-wait"]);
    assert!(env.run_ok(&["status"]).contains("1 waiting"));
    env.run_ok(&["cancel", id.trim()]);
    assert_eq!(env.target_status("ledger")["state"]["queue"], serde_json::json!([]));
}

mod long {
    use super::*;

    #[test]
    fn a_new_release_takes_over_without_a_lost_write_or_a_failed_read() {
        let env = TestEnv::with_ledger();
        env.start_daemon();
        let output = env.run_ok(&["up", "ledger"]);
        assert!(output.contains("is admitted"), "{output}");
        let commit = env.commit_ledger("2");
        let stop = AtomicBool::new(false);
        let stats = std::thread::scope(|scope| {
            let client = scope.spawn(|| run_client(&env, &stop, "entry"));
            env.run_ok(&["up", "ledger"]);
            let state = env.wait_idle("ledger");
            stop.store(true, Ordering::Relaxed);
            assert_eq!(state["commit"], commit);
            client.join().unwrap()
        });
        println!(
            "{} writes, {} refused, longest pause {:?}",
            stats.acknowledged.len(),
            stats.refused,
            stats.longest_pause
        );
        assert_no_lost_writes(&env, &stats);
        assert!(stats.longest_pause < Duration::from_secs(20), "{:?}", stats.longest_pause);
        eventually_blocking("the old process to exit", || match env.processes().len() {
            1 => Ok(()),
            count => Err(format!("{count} run: {}", env.daemon_log())),
        });

        // A broken commit changes nothing.
        let before = env.processes();
        env.commit_broken();
        let failed = env.run_idunn(&["up", "ledger"]);
        let text = String::from_utf8(failed.stdout).unwrap();
        assert_eq!(failed.status.code(), Some(1), "{text}");
        assert!(text.contains("the candidate exited") && text.contains("not changed"), "{text}");
        assert!(env.run_ok(&["logs", "ledger"]).contains("this cannot work"));
        assert_eq!(env.wait_idle("ledger")["commit"], commit);
        assert_eq!(env.processes(), before);
        assert_eq!(env.http_status("GET", "/entries", ""), 200);
    }

    #[test]
    fn a_hung_service_is_restarted_and_opens_an_incident() {
        let env = TestEnv::with_ledger();
        env.start_daemon();
        env.run_ok(&["up", "ledger"]);
        env.wait_idle("ledger");
        assert_eq!(env.http_status("POST", "/entries", "kept"), 201);
        let (first, pid) = env.processes()[0];
        send_signal(pid, Signal::STOP);
        // Run the daemon's clock ten times faster.
        env.start_daemon_with(&[("IDUNN_HASTE", "10".to_owned())]);
        eventually_blocking("another process", || match env.processes()[..] {
            [(instance, _)] if instance != first => Ok(()),
            _ => Err(format!("{:#}\n{}", env.target_status("ledger"), env.daemon_log())),
        });
        eventually_blocking("the next write", || match env.http("POST", "/entries", "more") {
            Ok((201, number)) if number == "2\n" => Ok(()),
            other => Err(format!("{other:?}")),
        });
        let output = env.run_ok(&["incidents", "--all"]);
        assert!(output.contains("ledger was unresponsive"), "{output}");
    }
}
