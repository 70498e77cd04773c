//! Ends that operators want: of a service, of what is left of it, of a deployment, and of the command that follows one.

use crate::stage::Stage;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;
use test_support::eventually_blocking;

fn said(output: &std::process::Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn a_service_is_down_until_the_next_deployment_and_removed_when_an_operator_says_so() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    assert_eq!(stage.http("POST", "/entries", "kept").unwrap().0, 201);
    let first = stage.settled("ledger");
    // What would be made from the same is not made again.
    assert!(stage.must(&["up", "ledger"]).contains("brings nothing new"));
    let now = stage.settled("ledger");
    assert_eq!(now["state"]["admitted"], first["state"]["admitted"]);

    let remove = ["remove", "ledger", "--yes"];
    let refused = said(&stage.provision(&remove));
    assert!(refused.contains("`idunn down ledger`"), "{refused}");
    assert!(stage.must(&["down", "ledger"]).contains("the service is down"));
    assert_eq!(stage.processes(), []);
    assert!(stage.http("GET", "/entries", "").is_err());
    assert!(said(&stage.idunn(&["down", "ledger"])).contains("is down already"));
    stage.serve();
    let status = stage.must(&["status"]);
    assert!(status.lines().any(|line| line.starts_with("ledger  down")), "{status}");

    // The release is still there, and so is what the service wrote.
    stage.must(&["up", "ledger"]);
    assert!(stage.must(&["logs", "ledger", "--build"]).contains("nothing has changed since release"));
    assert_eq!(stage.http("GET", "/entries/1", "").unwrap(), (200, "kept\n".to_owned()));
    let release = |told: &serde_json::Value| told["state"]["admitted"]["sealed"]["release"].clone();
    let again = stage.settled("ledger");
    assert_eq!(release(&again), release(&first));
    stage.must(&["up", "ledger", "--again"]);
    assert_ne!(release(&stage.settled("ledger")), release(&first));

    stage.must(&["down", "ledger"]);
    let shown = said(&stage.provision(&["remove", "ledger", "--dry-run"]));
    assert!(shown.contains("stays    ") && shown.contains("Nothing was changed"), "{shown}");
    assert!(stage.path("srv/ledger/releases").exists());
    // What a binding no longer names is told, and not touched.
    let binding = fs::read_to_string(stage.binding("ledger")).unwrap();
    fs::write(stage.binding("ledger"), binding.replace("/ledger/releases", "/ledger/others")).unwrap();
    let shown = said(&stage.provision(&["remove", "ledger", "--dry-run"]));
    assert!(shown.contains("/ledger/releases, the releases: an earlier binding named it"), "{shown}");
    fs::write(stage.binding("ledger"), binding).unwrap();
    stage.succeeded(&remove, stage.provision(&remove));
    let left = |name: &str| stage.path("srv/ledger").join(name).exists();
    assert_eq!(
        ["state", "releases", "runtime", "presence.cc", "anchor.cc"].map(left),
        [true, false, false, false, false]
    );
    assert!(stage.must(&["status"]).contains("Nothing was ever deployed"));
    let remove = ["remove", "ledger", "--yes", "--state"];
    stage.succeeded(&remove, stage.provision(&remove));
    assert!(!stage.path("srv/ledger").exists());
}

#[test]
fn a_service_ends_as_soon_as_its_last_client_has_left() {
    let stage = Stage::with_ledger();
    let binding = fs::read_to_string(stage.binding("ledger")).unwrap();
    fs::write(stage.binding("ledger"), binding.replace("drain_seconds = 1", "drain_seconds = 3600")).unwrap();
    stage.serve();
    stage.must(&["up", "ledger"]);
    let mut client = std::net::TcpStream::connect(stage.stable).unwrap();
    client.write_all(b"GET /entries HTTP/1.1\r\n\r\n").unwrap();
    assert!(client.read(&mut [0; 1024]).unwrap() > 0);
    stage.must(&["down", "ledger", "--no-wait"]);
    // Longer than a service is given to which nobody is connected.
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(stage.state("ledger")["state"]["deployment"]["phase"], "Draining");
    drop(client);
    stage.settled("ledger");
    assert_eq!(stage.processes(), []);
}

/// Stops a candidate when it has the write lease and has not yet been admitted, and tells its deployment.
fn halt_with_lease(stage: &Stage) -> String {
    stage.must(&["up", "ledger", "--no-wait"]);
    for _ in 0..100 {
        // The daemon takes one step, and is killed.
        stage.serve_with(&[("IDUNN_CRASH_AT", "written".to_owned())]);
        eventually_blocking("a step", || if stage.is_down() { Ok(()) } else { Err(stage.log()) });
        let deployment = stage.state("ledger")["state"]["deployment"].take();
        if deployment["leased"] == true {
            let instance = deployment["instance"].as_str().unwrap().parse().unwrap();
            let (_, pid) = stage.processes().into_iter().find(|(found, _)| *found == instance).unwrap();
            let pid = Pid::from_raw(pid.cast_signed()).unwrap();
            kill_process(pid, Signal::STOP).unwrap();
            return deployment["id"].as_str().unwrap().to_owned();
        }
    }
    panic!("it never had the lease: {}", stage.log());
}

#[test]
fn an_operator_gives_up_a_candidate_that_may_have_written() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    assert_eq!(stage.http("POST", "/entries", "before").unwrap().0, 201);
    let before = stage.settled("ledger")["state"]["admitted"].take();
    stage.commit_ledger("2");
    let id = halt_with_lease(&stage);
    stage.serve();
    for (arguments, expected) in [
        (&["cancel", &id][..], format!("`idunn expire {id}`")),
        (&["expire", &id], format!("`idunn expire {id} --accept-writes`")),
    ] {
        let refused = said(&stage.idunn(arguments));
        assert!(refused.contains(&expected), "{arguments:?}: {refused}");
    }
    stage.must(&["expire", &id, "--accept-writes"]);
    assert_eq!(stage.settled("ledger")["state"]["admitted"], before);
    let number = eventually_blocking("a write", || match stage.http("POST", "/entries", "after") {
        Ok((201, number)) => Ok(number),
        other => Err(format!("{other:?} {}", stage.log())),
    });
    assert_eq!(number, "2\n");
}

#[test]
fn ctrl_c_ends_the_command_and_not_the_deployment() {
    let stage = Stage::with_ledger();
    stage.serve();
    let told = interrupted(&stage, "ledger");
    assert!(told.contains("goes on: `idunn status` shows it"), "{told}");
    assert!(stage.settled("ledger")["state"]["admitted"].is_object());
}

/// What `idunn up` says when Ctrl-C ends it while it follows the first deployment.
pub(crate) fn interrupted(stage: &Stage, selector: &str) -> String {
    let mut command = stage.command(&["up", selector]);
    let mut up = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(up.stdout.take().unwrap()).read_line(&mut line).unwrap();
    kill_process(Pid::from_child(&up), Signal::INT).unwrap();
    let mut told = String::new();
    up.stderr.take().unwrap().read_to_string(&mut told).unwrap();
    assert_eq!(up.wait().unwrap().code(), Some(130), "{line}{told}");
    told
}
