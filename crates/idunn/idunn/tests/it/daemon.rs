//! The daemon and the program of operators, with real repositories, processes and endpoints.

use crate::stage::{SITE, Stage};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use test_support::eventually_blocking;

/// What a client saw that writes and reads without end.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) acknowledged: BTreeMap<u64, String>,
    pub(crate) refused: usize,
    /// The longest time without a write that was taken.
    pub(crate) longest_pause: Duration,
    failures: Vec<String>,
}

/// Writes and reads through the stable endpoint until it is told to end.
pub(crate) fn use_without_end(stage: &Stage, end: &AtomicBool, name: &str) -> Seen {
    let (mut seen, mut last) = (Seen::default(), Instant::now());
    for number in 0_u64.. {
        let entry = format!("{name} {number}");
        match stage.http("POST", "/entries", &entry) {
            Ok((201, body)) => {
                seen.longest_pause = seen.longest_pause.max(last.elapsed());
                last = Instant::now();
                seen.acknowledged.insert(body.trim().parse().unwrap(), entry);
            }
            Ok((503, _)) => {
                seen.refused += 1;
                std::thread::sleep(Duration::from_millis(10));
            }
            other => seen.failures.push(format!("write: {other:?}")),
        }
        if let Some((number, entry)) = seen.acknowledged.last_key_value() {
            match stage.http("GET", &format!("/entries/{number}"), "") {
                Ok((200, body)) if body.trim() == entry => {}
                other => seen.failures.push(format!("read of {number}: {other:?}")),
            }
        }
        if end.load(Ordering::Relaxed) {
            break;
        }
    }
    seen
}

pub(crate) fn verify(stage: &Stage, seen: &Seen) {
    assert_eq!(seen.failures, Vec::<String>::new(), "{}", stage.log());
    for (number, entry) in &seen.acknowledged {
        assert_eq!(stage.http("GET", &format!("/entries/{number}"), "").unwrap(), (200, format!("{entry}\n")));
    }
}

#[test]
fn a_new_release_takes_over_without_a_lost_write_or_a_failed_read() {
    let stage = Stage::with_ledger();
    stage.serve();
    let told = stage.must(&["up", "ledger"]);
    assert!(told.contains("is admitted"), "{told}");
    let commit = stage.commit_ledger("2");
    let end = AtomicBool::new(false);
    let seen = std::thread::scope(|scope| {
        let client = scope.spawn(|| use_without_end(&stage, &end, "entry"));
        stage.must(&["up", "ledger"]);
        let state = stage.settled("ledger");
        end.store(true, Ordering::Relaxed);
        assert_eq!(state["commit"], commit);
        client.join().unwrap()
    });
    println!("{} writes, {} refused, longest pause {:?}", seen.acknowledged.len(), seen.refused, seen.longest_pause);
    verify(&stage, &seen);
    assert!(seen.longest_pause < Duration::from_secs(20), "{:?}", seen.longest_pause);
    eventually_blocking("the end of the old process", || match stage.processes().len() {
        1 => Ok(()),
        many => Err(format!("{many} run: {}", stage.log())),
    });

    // A commit that does not work changes nothing.
    let before = stage.processes();
    stage.commit_broken();
    let failed = stage.idunn(&["up", "ledger"]);
    let said = String::from_utf8(failed.stdout).unwrap();
    assert_eq!(failed.status.code(), Some(1), "{said}");
    assert!(said.contains("the candidate ended") && said.contains("not changed"), "{said}");
    assert!(stage.must(&["logs", "ledger"]).contains("this cannot work"));
    assert_eq!(stage.settled("ledger")["commit"], commit);
    assert_eq!(stage.processes(), before);
    assert_eq!(stage.http("GET", "/entries", "").unwrap().0, 200);
}

#[test]
fn what_is_killed_comes_back_and_a_new_daemon_takes_over_what_runs() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    let (first, pid) = stage.processes()[0];
    assert_eq!(stage.http("POST", "/entries", "kept").unwrap().0, 201);

    // Without a daemon, the service goes on; the next one adopts it.
    stage.kill_daemon();
    assert_eq!(stage.http("POST", "/entries", "kept too").unwrap().0, 201);
    assert!(stage.must(&["status"]).contains("No daemon"));
    stage.serve();
    eventually_blocking("the daemon", || {
        let told = stage.must(&["status"]);
        if told.contains("No daemon") { Err(told) } else { Ok(()) }
    });
    assert_eq!(stage.settled("ledger")["state"]["admitted"]["member"]["instance"], first.to_string());
    assert_eq!(stage.processes(), [(first, pid)]);

    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::KILL).unwrap();
    eventually_blocking("another process", || match stage.processes()[..] {
        [(instance, _)] if instance != first => Ok(()),
        _ => Err(format!("{:#}\n{}", stage.state("ledger"), stage.log())),
    });
    stage.settled("ledger");
    assert_eq!(stage.http("GET", "/entries/2", "").unwrap(), (200, "kept too\n".to_owned()));
    assert_eq!(stage.http("POST", "/entries", "more").unwrap(), (201, "3\n".to_owned()));
}

#[test]
fn what_hangs_is_started_again_and_an_operator_is_told() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    assert_eq!(stage.http("POST", "/entries", "kept").unwrap().0, 201);
    let (first, pid) = stage.processes()[0];
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::STOP).unwrap();
    stage.serve_with(&[("IDUNN_HASTE", "10".to_owned())]);
    eventually_blocking("another process", || match stage.processes()[..] {
        [(instance, _)] if instance != first => Ok(()),
        _ => Err(format!("{:#}\n{}", stage.state("ledger"), stage.log())),
    });
    eventually_blocking("the next write", || match stage.http("POST", "/entries", "more") {
        Ok((201, number)) if number == "2\n" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let told = stage.must(&["incidents", "--all"]);
    assert!(told.contains("ledger ran, but did not answer"), "{told}");
}

#[test]
fn a_worker_without_a_network_proves_itself_and_never_runs_beside_itself() {
    let stage = Stage::with_ticker();
    stage.serve();
    let ticks = || fs::read_to_string(stage.path("srv/ticker/state/ticks")).unwrap_or_default();
    let mut writers = std::collections::BTreeSet::new();
    for release in ["first", "second"] {
        stage.commit_notes(release);
        let told = stage.must(&["up", "ticker"]);
        assert!(told.contains("is admitted"), "{told}");
        stage.settled("ticker");
        assert_eq!(stage.processes().len(), 1);
        let before = ticks().lines().count();
        eventually_blocking("more ticks", || match ticks().lines().count() {
            now if now > before => Ok(()),
            now => Err(now),
        });
        writers.insert(stage.processes()[0].0);
        let told = &crate::odin::published(&stage, "ticker")[0];
        assert_eq!((&told["present"], &told["ready"]), (&true.into(), &true.into()), "{told:#}");
    }
    assert_eq!(writers.len(), 2, "{}", ticks());
}

#[test]
fn a_service_that_takes_datagrams_is_replaced_without_a_lost_answer() {
    let stage = Stage::with_clock();
    stage.serve();
    stage.must(&["up", "clock"]);
    let client = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    client.connect(stage.stable).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let time = || {
        let mut answer = [0; 64];
        client.send(b"what time is it?").unwrap();
        let count = client.recv(&mut answer).unwrap();
        std::str::from_utf8(&answer[..count]).unwrap().trim().parse::<u64>().unwrap()
    };
    let (first, end) = (time(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let asked = scope.spawn(|| std::iter::from_fn(|| (!end.load(Ordering::Relaxed)).then(&time)).count());
        stage.commit_notes("second");
        stage.must(&["up", "clock"]);
        end.store(true, Ordering::Relaxed);
        println!("{} answers meanwhile", asked.join().unwrap());
    });
    assert!(time() > first);
}

#[test]
fn a_candidate_that_proves_nothing_is_given_up_with_the_reason() {
    let stage = Stage::with_ledger();
    let binding = fs::read_to_string(stage.binding("ledger")).unwrap();
    fs::write(stage.binding("ledger"), binding.replace("warming = 20", "warming = 2")).unwrap();
    fs::write(stage.path("origin/ledger"), "#!/bin/sh\nexec sleep 600\n").unwrap();
    stage.commit();
    stage.serve();
    let fails = |why: &str| {
        let output = stage.idunn(&["up", "ledger"]);
        let said = String::from_utf8(output.stdout).unwrap();
        let reason = format!("time ran out while it had to prove what it is: {why}");
        assert!(output.status.code() == Some(1) && said.contains(&reason), "{reason}: {said}\n{}", stage.log());
        assert!(stage.log().contains(&reason), "{}", stage.log());
        stage.settled("ledger");
    };
    let private = SocketAddr::new(stage.stable.ip(), stage.stable.port() + 1);
    fails(&format!("no answer from http://{private}: Connection refused"));

    // Somebody else listens where it should, who knows no proof.
    let listener = TcpListener::bind(private).unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let _ = client.read(&mut [0; 4096]);
            let _ = client.write_all(b"HTTP/1.0 200 OK\r\n\r\nHello!");
        }
    });
    fails("the answer is no ");
}

#[test]
fn what_a_host_lacks_is_told_before_anything_is_built() {
    let stage = Stage::with_ledger();
    stage.serve();
    let taken = TcpListener::bind(stage.stable).unwrap();
    fs::rename(stage.path("srv/ledger/anchor.cc"), stage.path("srv/ledger/lost.cc")).unwrap();
    let output = stage.idunn(&["up", "ledger"]);
    let said = String::from_utf8(output.stdout).unwrap();
    for expected in ["this host is not ready", "`idunn-provision target ledger` makes it", "`ss -lntup` shows who"] {
        assert!(output.status.code() == Some(1) && said.contains(expected), "{expected}: {said}");
    }
    let log = stage.must(&["logs", "ledger", "--build"]);
    assert!(log.contains("this host is not ready") && !log.contains("sealed release"), "{log}");
    drop(taken);
    fs::rename(stage.path("srv/ledger/lost.cc"), stage.path("srv/ledger/anchor.cc")).unwrap();
    stage.must(&["up", "ledger"]);
}

#[test]
fn a_static_target_flips_and_rolls_back() {
    let stage = Stage::with_pages();
    stage.serve();
    let shown = || fs::read_to_string(stage.path("current/pages/index.html")).unwrap();
    stage.must(&["up", "pages"]);
    assert_eq!(shown(), "one");
    assert_eq!(fs::read_to_string(stage.path("current/site.conf")).unwrap(), "of this host");
    stage.commit_pages("two");
    stage.must(&["up", "pages"]);
    assert_eq!(shown(), "two");
    stage.must(&["rollback", "pages"]);
    assert_eq!(shown(), "one");
}

#[test]
fn a_service_that_becomes_a_site_leaves_no_route_behind() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    fs::create_dir(stage.path("origin/pages")).unwrap();
    fs::write(stage.path("origin/ledger.toml"), SITE.replace("target = \"pages\"", "target = \"ledger\"")).unwrap();
    stage.commit_pages("one");
    let binding = fs::read_to_string(stage.binding("ledger")).unwrap();
    let between = |begin: &str, end: &str| binding.split_once(begin).unwrap().1.split_once(end).unwrap().0;
    let own = stage.path("srv/ledger");
    let site = format!(
        "schema{}[workload]\ndriver = \"static-release\"\nrelease_root = \"{own}/releases\"\n\
         current_link = \"{own}/current\"\n[brakes]{}",
        between("schema", "[workload]"),
        between("[brakes]", "[deadlines]"),
        own = own.display()
    );
    fs::write(stage.binding("ledger"), site).unwrap();
    stage.must(&["up", "ledger"]);
    eventually_blocking("the end of the route", || match TcpStream::connect(stage.stable) {
        Ok(_) => Err(stage.log()),
        Err(_) => Ok(()),
    });
}

#[test]
fn orders_that_make_no_sense_say_what_does() {
    let stage = Stage::with_ledger();
    for (arguments, expected) in [
        (&["up", "lantern"][..], "has no binding for lantern; it has: ledger"),
        (&["up", "profile:some"], "there are: all"),
        (&["cancel", "ledger-00000000"], "neither waiting nor under way"),
        (&["rollback", "ledger"], "no release to roll back"),
        (&["status", "ledger"], "`idunn up ledger` does"),
    ] {
        let output = stage.idunn(arguments);
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && said.contains(expected), "{arguments:?}: {said}");
    }
    // An order waits for a daemon, and can be called off.
    let id = stage.must(&["up", "ledger", "--no-wait"]);
    assert!(stage.must(&["status"]).contains("1 waiting"));
    stage.must(&["cancel", id.trim()]);
    assert_eq!(stage.state("ledger")["state"]["queue"], serde_json::json!([]));
}
