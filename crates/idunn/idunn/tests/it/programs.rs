//! Tests of ordinary programs that run under Idunn's supervisor, which proxies their traffic and checks their health.
//!
//! A new release with state first has a trial run on a copy of it, and then gets the write lease, the exclusive
//! right to write the real data. `RECIPE` is the repository's run instructions, and `BINDING` is the operator's
//! configuration. `start_daemon` kills any running daemon first, and `idunn expire` abandons a deployment.

use crate::app::{BINDING, NODE_APP, PYTHON_APP, RECIPE, exchange};
use crate::nginx;
use crate::test_env::TestEnv;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};
use test_support::{eventually_blocking, reserve_ports};

/// The sample programs answer each write with a counter. Asserts that the values have no gaps or repeats.
pub(crate) fn assert_consecutive(writes: &[(u64, Instant)]) {
    println!("longest time between responses: {:?}", writes.windows(2).map(|pair| pair[1].1 - pair[0].1).max());
    let numbers: Vec<u64> = writes.iter().map(|(number, _)| *number).collect();
    assert!(numbers.len() > 2 && numbers.iter().copied().eq(1..=numbers.len() as u64), "{numbers:?}");
}

/// Checks that files that only their owner can access stay writable after a restart, which may change the service's
/// user. Also checks that the configured file limit and variables reach the program.
pub(crate) fn check_private_state(driver: &str) {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &["--driver", driver]);
    env.append(BINDING, "workload.open_files = 777\nworkload.environment.TEXT = \"a\\nb $c\"");
    env.deploy_app();
    assert_consecutive(&env.under_load("keep-alive", || {
        env.run_ok(&["restart", "app"]);
        env.wait_idle("app");
    }));
    let log = env.run_ok(&["logs", "app", "--service"]);
    println!("{}", log.lines().rfind(|line| line.contains("became healthy")).unwrap_or_default());
    assert_eq!([env.get("/files"), env.get("/TEXT")], ["777", "a\nb $c"]);
}

#[test]
fn a_release_that_fails_its_trial_leaves_the_state_and_the_old_release_alone() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.deploy_app();
    let snapshot = || (fs::read(env.path("srv/app/state/data/db")).unwrap(), env.get("/PORT"));
    let before = snapshot();
    env.edit("origin/app.py", "# startup", "sql('alter table hits add broken'); exit(4)");
    env.commit();
    env.assert_fails_with(&["up", "app"], "the running release was not changed");
    env.wait_for_output(&["logs", "app"], "the program exited with code 4");

    env.edit("origin/app.py", "exit(4)", "pass");
    env.append(RECIPE, "health.http = \"/missing\"");
    env.commit();
    env.run_ok(&["up", "app", "--no-wait"]);
    env.wait_for_output(&["status"], "/missing failed: the response was \"HTTP/1.0 404 Not Found\"");
    env.assert_succeeds_with(&["cancel", "app"], "is cancelled");
    env.wait_idle("app");
    assert_eq!(snapshot(), before);
}

#[test]
fn a_stateless_program_is_replaced_without_a_failed_request() {
    let env = TestEnv::with_app(&[("server.js", NODE_APP)], &["--stateless"]);
    env.deploy_app();
    let writes = env.under_load("keep-alive", || {
        env.run_ok(&["restart", "app"]);
        env.wait_idle("app");
    });
    assert_eq!(writes.iter().filter(|(number, _)| *number == 1).count(), 2, "each process should count from 1");
}

#[test]
fn nginx_serves_a_program_by_host_name_over_tls_and_passes_upgrades() {
    let nginx = nginx::TestNginx::http();
    let mut env = TestEnv::with_app(&[("server.js", NODE_APP)], &[]);
    env.use_nginx(&nginx);
    env.start_daemon();
    let run = |line: &str| {
        let (program, arguments) = line.split_once(' ').unwrap();
        let output = Command::new(program).args(arguments.split(' ')).current_dir(env.path("")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run("openssl req -x509 -newkey ed25519 -nodes -subj /CN=app.test -keyout key -out certificate");
    let port = reserve_ports(1);
    let fragment = nginx.path().join("fragments/app.conf");
    env.append(BINDING, &format!("route.driver = 'nginx-http'\nroute.config_path = {fragment:?}"));
    env.append(
        BINDING,
        &format!("route.public_url = 'https://app.test:{port}'\nroute.public_addresses = ['127.0.0.1']"),
    );
    env.assert_fails_with(&["validate"], "route.tls_key_file: must be set");
    for file in ["certificate", "key"] {
        env.append(BINDING, &format!("route.tls_{file}_file = {:?}", env.path(file)));
    }
    let occupied = TcpListener::bind(("127.0.0.1", port)).unwrap();
    env.assert_fails_with(&["up", "app"], "`route.public_url` cannot be served");
    drop(occupied);
    env.deploy_app();
    // nginx itself closes idle keep-alive connections when it reloads.
    let writes = env.under_load("close", || drop(env.run_ok(&["restart", "app"])));
    assert_consecutive(&writes);
    let curl = format!(
        "curl -sS --noproxy * --cacert certificate --resolve app.test:{port}:127.0.0.1 https://app.test:{port}"
    );
    assert_eq!(run(&curl), (writes.len() + 1).to_string());
    // The endpoint for Idunn's health probes must not be public.
    assert!(run(&format!("{curl}/cultnet/snapshot")).contains("404"));

    let connect = || BufReader::new(TcpStream::connect(env.service_address).unwrap());
    let partial = "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 9999999\r\n\r\nstart";
    assert!(exchange(&mut connect(), partial).starts_with("http/1.1 201"), "request bodies should be streamed");
    let mut socket = connect();
    let upgrade = "GET / HTTP/1.1\r\nHost: app\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    assert!(exchange(&mut socket, upgrade).starts_with("http/1.1 101"));
    assert_eq!(exchange(&mut socket, "echo\r\n\r\n"), "echo\r\n\r\n");
    assert!(fs::read_to_string(fragment).unwrap().contains("proxy_read_timeout 1d;"));
}

pub(crate) fn recipe(program: &str) -> String {
    format!("schema = 'gamecult.idunn.target_declaration.v1'\ntarget = 'app'\n[program]\n{program}")
}

#[test]
fn a_tcp_server_can_send_data_before_the_client_does() {
    let server = "require('net').createServer(s => { s.on('error', () => {}).write('hello\\n'); s.pipe(s) })
        .listen(process.argv[2], process.env.HOST)";
    let recipe =
        recipe("build = [['cp', 'source', 'built.js']]\ncommand = ['node', 'built.js', '${PORT}']\ntransport = 'tcp'");
    let env = TestEnv::with_app(&[("source", server), ("deployment/idunn/recipe.toml", &recipe)], &[]);
    env.deploy_app();
    let stream = TcpStream::connect(env.service_address).unwrap();
    stream.set_read_timeout(Some(test_support::WAIT_TIMEOUT)).unwrap();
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
    let env = TestEnv::with_app(&[("work", worker), ("deployment/idunn/recipe.toml", &recipe)], &[]);
    // The old process has 3 seconds to release the write lease.
    env.append(BINDING, "deadlines.letting_go = 3");
    env.deploy_app();
    assert!(!env.run_ok(&["restart", "app"]).contains("exited"));
    assert_eq!(env.read("srv/app/state/log"), "start\nstart\n");
}

#[test]
fn a_crashed_program_is_restarted_with_its_state() {
    let env = TestEnv::with_app(
        &[(
            "server.js",
            &NODE_APP.replace("  response.statusCode", "  if (count == 1) process.exit(1);\n  response.statusCode"),
        )],
        &[],
    );
    env.deploy_app();
    assert!(!matches!(env.http("POST", "/", ""), Ok((201, _))));
    assert_eq!(
        eventually_blocking("the restart", || match env.http("POST", "/", "") {
            Ok((201, body)) => Ok(body),
            other => Err(other),
        }),
        "2"
    );
}

#[test]
fn doctor_quotes_a_failing_check_until_it_passes_again() {
    let env = TestEnv::with_app(&[("server.js", NODE_APP)], &[]);
    env.append(RECIPE, "health = { command = ['sh', '-c', '! cat problem'], interval_seconds = 1 }");
    env.commit();
    env.deploy_app();
    env.append("srv/app/state/problem", "overheated");
    env.wait_for_output(&["doctor"], "overheated");
    fs::remove_file(env.path("srv/app/state/problem")).unwrap();
    eventually_blocking("recovery", || match env.run(&["doctor"]) {
        (0, _) => Ok(()),
        other => Err(other),
    });
}

mod long {
    use super::*;
    use test_support::http_listeners::{self, HttpListener};

    /// The requests pass through the `l4` proxy and the supervisor.
    #[test]
    fn a_route_refuses_slow_and_large_headers_and_drains() {
        let program = NODE_APP.replace("createServer(", "createServer({ maxHeaderSize: 1 << 20 }, ");
        let env = TestEnv::with_app(&[("server.js", &program)], &[]);
        env.deploy_app();
        let listeners = [HttpListener::new("the route", env.service_address).limits(120, 64 << 10)];
        http_listeners::check_large_headers(&listeners);
        http_listeners::check_slow_headers(&listeners);
        http_listeners::check_drain(&listeners, || env.run_ok(&["restart", "app"]));
    }

    #[test]
    fn ten_redeployments_with_daemon_kills_fail_no_request_and_lose_no_write() {
        let env = TestEnv::with_app(&[("server.js", NODE_APP)], &[]);
        env.deploy_app();
        let writes = env.under_load("keep-alive", || {
            // Kill the daemon as soon as it logs each deployment phase.
            for phase in ["Warming", "Fencing", "Leasing", "AwaitingReady", "Routing"].repeat(2) {
                env.append("origin/notes", phase);
                let (commit, offset, started) = (env.commit(), env.daemon_log().len(), Instant::now());
                env.run_ok(&["up", "app", "--no-wait"]);
                while !env.daemon_log()[offset..].contains(phase) {
                    assert!(started.elapsed() < test_support::WAIT_TIMEOUT, "{}", env.daemon_log());
                    std::thread::sleep(Duration::from_millis(2));
                }
                env.start_daemon();
                assert_eq!(env.wait_idle("app")["commit"], commit);
            }
        });
        assert_consecutive(&writes);
        assert_eq!(env.read("srv/app/state/count"), writes.len().to_string());
    }

    #[test]
    fn a_crash_with_the_lease_and_no_snapshot_opens_an_incident_that_expire_closes() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.edit(BINDING, "before_deployment = true", "before_deployment = false");
        env.deploy_app();
        assert_eq!(env.http_body("POST", "/", ""), "1");
        // This assertion passes on the trial run's empty database, and fails on the real one.
        env.edit("origin/app.py", "# startup", "assert sql('insert into hits values(null)') == 1");
        env.commit();
        env.assert_exit_code_and_output(&["up", "app"], idunn::cli::EXIT_IN_PROGRESS.into(), "--accept-writes");
        env.assert_succeeds_with(&["status"], "incident");
        env.assert_succeeds_with(&["status", "app"], "--accept-writes");
        env.assert_fails_with(&["doctor"], "--accept-writes");
        env.wait_for_output(&["incidents"], "is stuck");
        env.run_ok(&["expire", "app", "--accept-writes"]);
        assert_eq!(env.http_status("POST", "/", ""), 201);
        env.wait_for_output(&["incidents"], "No open incidents");
        env.wait_idle("app");
        env.run_ok(&["doctor"]);
    }

    #[test]
    fn private_state_files_stay_writable_for_the_next_process() {
        check_private_state("process");
    }
}
