//! Unmodified programs under the supervisor.

use crate::app::{BINDING, NODE, PYTHON, RECIPE, exchange};
use crate::nginx;
use crate::stage::{Stage, ports};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};
use test_support::eventually_blocking;

fn assert_consecutive(writes: &[(u64, Instant)]) {
    println!("longest time between responses: {:?}", writes.windows(2).map(|pair| pair[1].1 - pair[0].1).max());
    let numbers: Vec<u64> = writes.iter().map(|(number, _)| *number).collect();
    assert!(numbers.len() > 2 && numbers.iter().copied().eq(1..=numbers.len() as u64), "{numbers:?}");
}

#[test]
fn ten_redeployments_with_daemon_kills_fail_no_request_and_lose_no_write() {
    let stage = Stage::with_app(&[("server.js", NODE)], &[]);
    stage.up();
    let writes = stage.under_load("keep-alive", || {
        for phase in ["Warming", "Fencing", "Leasing", "AwaitingReady", "Routing"].repeat(2) {
            stage.append("origin/notes", phase);
            let (commit, offset, started) = (stage.commit(), stage.log().len(), Instant::now());
            stage.must(&["up", "app", "--no-wait"]);
            while !stage.log()[offset..].contains(phase) {
                assert!(started.elapsed() < test_support::PATIENCE, "{}", stage.log());
                std::thread::sleep(Duration::from_millis(2));
            }
            stage.serve();
            assert_eq!(stage.settled("app")["commit"], commit);
        }
    });
    assert_consecutive(&writes);
    assert_eq!(stage.read("srv/app/state/count"), writes.len().to_string());
}

pub(crate) fn check_private_state(driver: &str) {
    let stage = Stage::with_app(&[("app.py", PYTHON)], &["--driver", driver]);
    stage.append(BINDING, "workload.open_files = 777\nworkload.environment.TEXT = \"a\\nb $c\"");
    stage.up();
    assert_consecutive(&stage.under_load("keep-alive", || {
        stage.must(&["restart", "app"]);
        stage.settled("app");
    }));
    let log = stage.must(&["logs", "app", "--service"]);
    println!("{}", log.lines().rfind(|line| line.contains("became healthy")).unwrap_or_default());
    assert_eq!([stage.get("/files"), stage.get("/TEXT")], ["777", "a\nb $c"]);
}

#[test]
fn private_state_files_stay_writable_for_the_next_process() {
    check_private_state("process");
}

#[test]
fn a_release_that_fails_its_trial_leaves_the_state_and_the_old_release_alone() {
    let stage = Stage::with_app(&[("app.py", PYTHON)], &[]);
    stage.up();
    let snapshot = || (fs::read(stage.path("srv/app/state/data/db")).unwrap(), stage.get("/PORT"));
    let before = snapshot();
    stage.edit("origin/app.py", "# startup", "sql('alter table hits add broken'); exit(4)");
    stage.commit();
    stage.expect(&["up", "app"], 1, "what ran before was not changed");
    stage.wait_for(&["logs", "app"], "the program exited with code 4");

    stage.edit("origin/app.py", "exit(4)", "pass");
    stage.append(RECIPE, "health.http = \"/missing\"");
    stage.commit();
    stage.must(&["up", "app", "--no-wait"]);
    stage.wait_for(&["status"], "/missing failed: the response was \"HTTP/1.0 404 Not Found\"");
    stage.expect(&["cancel", "app"], 0, "is called off");
    stage.settled("app");
    assert_eq!(snapshot(), before);
}

#[test]
fn a_crash_with_the_lease_opens_an_incident_that_expire_closes() {
    let stage = Stage::with_app(&[("app.py", PYTHON)], &[]);
    stage.up();
    assert_eq!(stage.http("POST", "/", "").unwrap().1, "1");
    stage.edit("origin/app.py", "# startup", "assert sql('insert into hits values(null)') == 1");
    stage.commit();
    stage.expect(&["up", "app"], 3, "--accept-writes");
    stage.expect(&["status"], 0, "incident");
    stage.expect(&["status", "app"], 0, "--accept-writes");
    stage.expect(&["doctor"], 1, "--accept-writes");
    stage.wait_for(&["incidents"], "does not get on");
    stage.must(&["expire", "app", "--accept-writes"]);
    assert_eq!(stage.http("POST", "/", "").unwrap().0, 201);
    stage.wait_for(&["incidents"], "No open incidents");
    stage.settled("app");
    stage.must(&["doctor"]);
}

#[test]
fn a_stateless_program_is_replaced_without_a_failed_request() {
    let stage = Stage::with_app(&[("server.js", NODE)], &["--stateless"]);
    stage.up();
    let writes = stage.under_load("keep-alive", || {
        stage.must(&["restart", "app"]);
        stage.settled("app");
    });
    assert_eq!(writes.iter().filter(|(number, _)| *number == 1).count(), 2, "each process counts from 1");
}

#[test]
fn nginx_serves_a_program_by_host_name_over_tls_and_passes_upgrades() {
    let nginx = nginx::Host::http();
    let mut stage = Stage::with_app(&[("server.js", NODE)], &[]);
    stage.use_nginx(&nginx);
    stage.serve();
    let run = |line: &str| {
        let (program, arguments) = line.split_once(' ').unwrap();
        let output = Command::new(program).args(arguments.split(' ')).current_dir(stage.path("")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run("openssl req -x509 -newkey ed25519 -nodes -subj /CN=app.test -keyout key -out certificate");
    let (port, fragment) = (ports(1), nginx.path().join("fragments/app.conf"));
    stage.append(BINDING, &format!("route.driver = 'nginx-http'\nroute.config_path = {fragment:?}"));
    stage.append(
        BINDING,
        &format!("route.public_url = 'https://app.test:{port}'\nroute.public_addresses = ['127.0.0.1']"),
    );
    stage.expect(&["validate"], 1, "route.tls_key_file: must be set");
    for file in ["certificate", "key"] {
        stage.append(BINDING, &format!("route.tls_{file}_file = {:?}", stage.path(file)));
    }
    let occupied = TcpListener::bind(("127.0.0.1", port)).unwrap();
    stage.expect(&["up", "app"], 1, "`route.public_url` cannot be served");
    drop(occupied);
    stage.up();
    // nginx itself closes idle keep-alive connections when it reloads.
    let writes = stage.under_load("close", || drop(stage.must(&["restart", "app"])));
    assert_consecutive(&writes);
    let curl = format!(
        "curl -sS --noproxy * --cacert certificate --resolve app.test:{port}:127.0.0.1 https://app.test:{port}"
    );
    assert_eq!(run(&curl), (writes.len() + 1).to_string());
    assert!(run(&format!("{curl}/cultnet/snapshot")).contains("404"));

    let connect = || BufReader::new(TcpStream::connect(stage.stable).unwrap());
    let partial = "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 9999999\r\n\r\nstart";
    assert!(exchange(&mut connect(), partial).starts_with("http/1.1 201"), "request bodies are streamed");
    let mut socket = connect();
    let upgrade = "GET / HTTP/1.1\r\nHost: app\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    assert!(exchange(&mut socket, upgrade).starts_with("http/1.1 101"));
    assert_eq!(exchange(&mut socket, "echo\r\n\r\n"), "echo\r\n\r\n");
    assert!(fs::read_to_string(fragment).unwrap().contains("proxy_read_timeout 1d;"));
}

fn recipe(program: &str) -> String {
    format!("schema = 'gamecult.idunn.target_declaration.v1'\ntarget = 'app'\n[program]\n{program}")
}

#[test]
fn a_built_tcp_program_may_speak_first() {
    let server = "require('net').createServer(s => { s.on('error', () => {}).write('hello\\n'); s.pipe(s) })
        .listen(process.argv[2], process.env.HOST)";
    let recipe =
        recipe("build = [['cp', 'source', 'built.js']]\ncommand = ['node', 'built.js', '${PORT}']\ntransport = 'tcp'");
    let stage = Stage::with_app(&[("source", server), ("deployment/idunn/recipe.toml", &recipe)], &[]);
    stage.up();
    let stream = TcpStream::connect(stage.stable).unwrap();
    stream.set_read_timeout(Some(test_support::PATIENCE)).unwrap();
    let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "hello");
    writeln!(&stream, "again").unwrap();
    assert_eq!(lines.next().unwrap(), "again");
}

#[test]
fn a_workers_detached_children_are_killed_before_the_lease_moves() {
    // The detached child ignores SIGTERM and keeps a lock that the next process needs.
    let worker =
        "exec 9>lock; flock -n 9 || exit 1; trap '' TERM; setsid sleep 1000 & echo start >>log; touch /tmp/up; wait";
    let recipe = recipe(
        "command = ['sh', '${APP_DIRECTORY}/work']\ntransport = 'private'\nstate = 'v1'\nhealth.command = ['ls', '/tmp/up']",
    );
    let stage = Stage::with_app(&[("work", worker), ("deployment/idunn/recipe.toml", &recipe)], &[]);
    stage.append(BINDING, "deadlines.letting_go = 3");
    stage.up();
    assert!(!stage.must(&["restart", "app"]).contains("exited"));
    assert_eq!(stage.read("srv/app/state/log"), "start\nstart\n");
}

#[test]
fn a_crashed_program_is_restarted_with_its_state() {
    let stage = Stage::with_app(
        &[(
            "server.js",
            &NODE.replace("  response.statusCode", "  if (count == 1) process.exit(1);\n  response.statusCode"),
        )],
        &[],
    );
    stage.up();
    assert!(!matches!(stage.http("POST", "/", ""), Ok((201, _))));
    assert_eq!(
        eventually_blocking("the restart", || match stage.http("POST", "/", "") {
            Ok((201, body)) => Ok(body),
            other => Err(other),
        }),
        "2"
    );
}

#[test]
fn doctor_quotes_a_failing_check_until_it_passes_again() {
    let stage = Stage::with_app(&[("server.js", NODE)], &[]);
    stage.append(RECIPE, "health = { command = ['sh', '-c', '! cat problem'], interval_seconds = 1 }");
    stage.commit();
    stage.up();
    stage.append("srv/app/state/problem", "overheated");
    stage.wait_for(&["doctor"], "overheated");
    fs::remove_file(stage.path("srv/app/state/problem")).unwrap();
    eventually_blocking("recovery", || match stage.run(&["doctor"]) {
        (0, _) => Ok(()),
        other => Err(other),
    });
}
