//! Tests that a release counts as healthy only if it works, and that its exposure and cut requests are reported.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::nginx::TestNginx;
use crate::test_env::TestEnv;
use crate::web::run_in;
use os_linux::namespace::{Namespace, within_new};
use std::io::ErrorKind;
use std::net::TcpStream;
use test_support::{eventually_blocking, reserve_ports};

const NOT_FOUND: &str = "else 404";

#[test]
fn a_running_program_that_starts_to_return_server_errors_is_reported() {
    let program = PYTHON_APP.replace(NOT_FOUND, "else 500 if os.path.exists('broken') else 404");
    let env = TestEnv::with_app(&[("app.py", &program)], &[]);
    env.append(RECIPE, "health.interval_seconds = 1");
    env.commit();
    env.deploy_app();
    env.append("srv/app/state/broken", "");
    assert_eq!(env.http_status("GET", "/", ""), 500);
    env.wait_for_output(&["doctor"], "HTTP/1.0 500");
}

#[test]
fn a_check_sends_the_public_host_name_unless_the_recipe_names_another() {
    let nginx = TestNginx::http();
    let program = PYTHON_APP.replace(NOT_FOUND, "else 200 if self.headers['Host'] == 'shop.test' else 400");
    let mut env = TestEnv::with_app(&[("app.py", &program)], &[]);
    env.use_nginx(&nginx);
    env.start_daemon();
    let port = reserve_ports(1);
    let fragment = nginx.path().join("fragments/app.conf");
    env.append(BINDING, &format!("route.driver = 'nginx-http'\nroute.config_path = {fragment:?}"));
    env.append(
        BINDING,
        &format!("route.public_url = 'http://shop.test:{port}'\nroute.public_addresses = ['127.0.0.1']"),
    );
    env.append(RECIPE, "health.http = '/'");
    env.commit();
    env.deploy_app();

    env.append(RECIPE, "health.host = 'inner test'");
    env.assert_fails_with(
        &["validate", env.path(RECIPE).to_str().unwrap()],
        "program.health.host: expected a host name",
    );
    env.edit(RECIPE, "inner test", "inner.test");
    env.edit("origin/app.py", "shop.test", "inner.test");
    env.commit();
    env.deploy_app();
}

#[test]
fn a_program_on_all_addresses_keeps_its_port_private_and_is_reported_for_another() {
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("a network namespace needs root");
    }
    within_new(Namespace::Network, || {
        os_linux::isolation::raise_loopback()?;
        check_exposure("process");
        Ok(())
    })
    .unwrap();
}

/// Must run in a network namespace of its own, to which it adds an interface.
pub(crate) fn check_exposure(driver: &str) {
    const OUTSIDE_ADDRESS: &str = "192.0.2.1";
    let app = PYTHON_APP.replace(r#"(("127.0.0.1", "#, r#"(("0.0.0.0", "#);
    let env = TestEnv::with_app(&[("app.py", &app)], &["--driver", driver]);
    run_in(&env.path(""), "ip link add outside type veth peer name outside-peer");
    run_in(&env.path(""), &format!("ip address add {OUTSIDE_ADDRESS}/24 dev outside"));
    run_in(&env.path(""), "ip link set outside up");
    let connect = |variable: &str| TcpStream::connect(format!("{OUTSIDE_ADDRESS}:{}", env.get(variable)));
    let output = env.deploy_app();
    assert!(!output.contains("around its route"), "{output}");
    assert_eq!(connect("/PORT").unwrap_err().kind(), ErrorKind::ConnectionRefused);

    let listener =
        "import socket; extra = socket.create_server(('', 0)); os.environ['EXTRA'] = str(extra.getsockname()[1])";
    env.edit("origin/app.py", "# startup", listener);
    env.commit();
    let output = env.deploy_app();
    assert!(output.contains(&format!("the program listens on 0.0.0.0:{},", env.get("/EXTRA"))), "{output}");
    connect("/EXTRA").unwrap();
    env.assert_succeeds_with(&["doctor"], "around its route");
}

mod long {
    use super::*;

    #[test]
    fn a_server_error_fails_the_default_check() {
        for options in [&[][..], &["--stateless"]] {
            let env = TestEnv::with_app(
                &[("app.py", &PYTHON_APP.replace("os.umask(0o077)", "os.chdir(os.environ['HOME'])"))],
                options,
            );
            env.deploy_app();
            // The error takes longer than `health.timeout_seconds`, as on the first request to a large application.
            env.edit("origin/app.py", NOT_FOUND, "else time.sleep(2.2) or 500");
            env.commit();
            env.run_ok(&["up", "app", "--no-wait"]);
            env.wait_for_output(&["status"], "the response was \"HTTP/1.0 500");
            env.run_ok(&["cancel", "app"]);
            assert_eq!(env.http_status("GET", "/", ""), 404);
        }
    }

    #[test]
    fn the_second_exit_of_a_new_release_opens_an_incident_that_names_rollback() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.deploy_app();
        env.edit("origin/app.py", "time.sleep(0.1)", "os._exit(7)");
        env.commit();
        env.deploy_app();
        for _ in 0..2 {
            let instance = env.settled_deployment("app")["member"].clone();
            env.assert_succeeds_with(&["incidents"], "No open incidents");
            assert!(!matches!(env.http("POST", "/", ""), Ok((201, _))));
            eventually_blocking("the restart to begin", || {
                let state = env.target_status("app")["state"].take();
                if state["restart"].is_null() && state["admitted"]["member"] == instance { Err(state) } else { Ok(()) }
            });
        }
        env.wait_for_output(&["incidents"], "`idunn rollback app`");
        env.run_ok(&["rollback", "app"]);
        assert_eq!(env.http_status("POST", "/", ""), 201);
        env.wait_for_output(&["incidents"], "No open incidents");
    }

    #[test]
    fn a_slow_request_finishes_before_the_takeover_or_is_reported_as_cut() {
        // A request lasts until the file `finish` exists.
        let wait = "open('begun', 'w')\n        while not os.path.exists('finish'): time.sleep(0.05)";
        let env = TestEnv::with_app(&[("app.py", &PYTHON_APP.replace("time.sleep(0.1)", wait))], &[]);
        env.append(BINDING, "deadlines.letting_go = 3");
        env.deploy_app();
        let during_request = |work: &dyn Fn()| {
            std::thread::scope(|scope| {
                let client = scope.spawn(|| env.http_status("POST", "/", ""));
                eventually_blocking("the request", || std::fs::remove_file(env.path("srv/app/state/begun")));
                work();
                client.join().unwrap()
            })
        };
        let status = during_request(&|| {
            env.append(BINDING, "deadlines.warming = 16");
            env.run_ok(&["up", "app", "--no-wait"]);
            env.wait_for_output(&["status"], "finishing slow requests");
            assert_eq!(env.get("/version"), "one");
            env.append("srv/app/state/finish", "");
        });
        assert_eq!(status, 201);
        env.wait_idle("app");

        std::fs::remove_file(env.path("srv/app/state/finish")).unwrap();
        let warning = "1 request was cut off when the old program stopped: `deadlines.letting_go`";
        assert_eq!(during_request(&|| env.assert_succeeds_with(&["restart", "app"], warning)), 502);
    }
}
