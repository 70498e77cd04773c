//! Tests of two hosts, `north` and `south`, whose daemons follow each other over RUDP.

use crate::app::{BINDING, PYTHON_APP, RECIPE, SNAPSHOT_SETTING};
use crate::odin::{dependency_toml, env_with_recipes, http_get, instances, provides_toml, wait_until_blocked};
use crate::test_env::{TestEnv, deployed_instance_id, send_signal};
use serde_json::Value;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use test_support::{eventually_blocking, reserve_ports};

const FLEET_CONFIG: &str = "etc/idunn/fleet.toml";

/// Starts the daemon, and returns its entry for `fleet.toml`.
fn start(env: &TestEnv, name: &str, address: SocketAddr) -> String {
    env.start_daemon_with(&[("IDUNN_LISTEN", address.to_string()), ("IDUNN_NODE", name.to_owned())]);
    eventually_blocking("the daemon", || TcpStream::connect(address));
    let fleet: Value = serde_json::from_str(&http_get(address, "/fleet.json")).unwrap();
    format!("[hosts.{name}]\naddress = '{address}'\nidentity = {}\n", fleet["identity"])
}

fn loopback_address() -> SocketAddr {
    ([127, 0, 0, 1], reserve_ports(1)).into()
}

#[test]
fn a_writer_moves_only_after_the_other_host_has_stopped_it() {
    let north = TestEnv::with_ledger();
    let south = TestEnv::with_ledger();
    let config = start(&north, "north", loopback_address()) + &start(&south, "south", loopback_address());
    north.append(FLEET_CONFIG, &config);
    south.append(FLEET_CONFIG, &config);
    north.run_ok(&["up", "ledger", "--timeout-seconds=120"]);
    south.assert_fails_with(&["up", "ledger", "--timeout-seconds=120"], "host north runs or deploys ledger");
    south.wait_idle("ledger");
    assert!(south.processes().is_empty());

    north.run_ok(&["down", "ledger"]);
    south.run_ok(&["up", "ledger", "--timeout-seconds=120"]);
    assert_eq!(south.http_status("POST", "/entries", "moved"), 201);
    south.assert_succeeds_with(&["reports", "ledger"], "host north: sealed by");
}

#[test]
fn up_does_not_queue_a_provider_that_another_host_runs() {
    let provides = provides_toml("sql");
    let north = env_with_recipes(&[("db", &provides)]);
    let south = env_with_recipes(&[("app", &dependency_toml("required", "sql")), ("db", &provides)]);
    south.append(FLEET_CONFIG, &start(&north, "north", loopback_address()));
    north.run_ok(&["up", "db", "--timeout-seconds=120"]);
    south.start_daemon();
    south.wait_for_output(&["status", "--incarnations"], "north:db");
    // The provider's endpoint is a loopback address, so `app` keeps waiting.
    south.run(&["up", "app", "--timeout-seconds=1"]);
    south.assert_fails_with(&["cancel", "db"], "neither queued nor in progress");
    south.run_ok(&["cancel", "app"]);
}

#[test]
fn an_error_in_the_list_of_hosts_names_its_line() {
    let env = TestEnv::with_ledger();
    env.append(FLEET_CONFIG, "[hosts.north]\naddress = 'north:9100'\n");
    env.start_daemon();
    env.wait_for_output(&["status", "--incarnations"], "fleet.toml: line 2: ");
}

#[test]
fn a_subscriber_receives_changes_of_the_fleet_documents() {
    let env = TestEnv::with_ledger();
    let address = loopback_address();
    start(&env, "north", address);
    let mut client = cultmesh::Client::connect(address, test_support::WAIT_TIMEOUT).unwrap();
    let documents = client.subscribe(&cultmesh::Request::new("all".to_owned()), test_support::WAIT_TIMEOUT).unwrap();
    assert!(documents.iter().any(|document| document.record_key == "ledger"), "{documents:?}");
    fs::remove_file(env.binding_path("ledger")).unwrap();
    eventually_blocking("the removal", || match client.next_change(std::time::Duration::from_secs(1)).unwrap() {
        Some(cultmesh::Change::Removed { record_key, .. }) if record_key == "ledger" => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn commands_do_not_write_a_stopped_target_that_another_host_may_run() {
    let north = TestEnv::with_services(&["app".to_owned()]);
    let south = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    south.deploy_app();
    south.run_ok(&["down", "app"]);
    south.append(FLEET_CONFIG, &start(&north, "north", loopback_address()));
    south.run_ok(&["run", "app", "--", "true"]);

    north.deploy_app();
    south.run_ok(&["backup", "app"]);
    let backup = south.snapshots("backup").pop().unwrap();
    south.assert_fails_with(&["restore", "app", &backup], "host north runs or deploys app");
    south.assert_fails_with(&["run", "app", "--", "true"], "host north runs or deploys app");
    north.kill_daemon();
    south.assert_fails_with(&["restore", "app", &backup], "cannot confirm that host north");
}

#[test]
fn a_writer_stays_claimed_after_the_store_is_lost() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger", "--timeout-seconds=120"]);
    env.kill_daemon();
    for entry in fs::read_dir(env.path("var/lib/idunn")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("control.cc") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    let address = loopback_address();
    start(&env, "north", address);
    let fleet: Value = serde_json::from_str(&http_get(address, "/fleet.json")).unwrap();
    assert_eq!(fleet["status"]["claims"][0], "ledger");
}

/// Deploys the program `app` with these backup settings, and its provider `db`.
fn program_with_provider(backup_settings: &str) -> TestEnv {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    let origin = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
    let repository = origin.path("origin");
    let listen = format!("--listen={}", origin.service_address);
    let ports = format!("--private-ports={}", origin.service_address.port());
    env.run_ok(&["init", repository.to_str().unwrap(), "--target=db", "--state-group=nogroup", &listen, &ports]);
    origin.append(RECIPE, &provides_toml("sql"));
    origin.commit();
    env.provision_ok(&["target", "db", "--yes"]);
    env.start_daemon_with_fast_monitor();
    env.run_ok(&["up", "db", "--timeout-seconds=120"]);
    env.append(RECIPE, &dependency_toml("required", "sql"));
    env.commit();
    env.edit(BINDING, SNAPSHOT_SETTING, backup_settings);
    env.deploy_app();
    env
}

#[test]
fn a_command_in_a_stopped_target_gets_the_provider_endpoints() {
    let env = program_with_provider("");
    env.run_ok(&["down", "app"]);
    env.assert_succeeds_with(&["run", "app", "--", "env"], "IDUNN_PROVIDER_SQL=http://");
}

mod long {
    use super::*;
    use std::os::fd::AsFd;
    use std::process::Command;
    use test_support::ProcessGuard;

    const NORTH_IP: [u8; 4] = [192, 0, 2, 1];
    const SOUTH_IP: [u8; 4] = [192, 0, 2, 2];
    const LOSS_PERCENT: u32 = 10;
    const OWN_NAMESPACE: &str = "/proc/thread-self/ns/net";

    /// A network namespace, with the process that keeps it.
    struct Network(ProcessGuard);

    impl Network {
        fn new() -> Self {
            let network = Self(ProcessGuard::spawn(Command::new("unshare").args(["--net", "sleep", "infinity"])));
            let own = fs::read_link(OWN_NAMESPACE).unwrap();
            eventually_blocking("the namespace", || match fs::read_link(network.path()) {
                Ok(namespace) if namespace != own => Ok(()),
                other => Err(other),
            });
            network
        }

        fn path(&self) -> String {
            format!("/proc/{}/ns/net", self.0.pid())
        }

        /// Runs `action` with this thread in the namespace. Its sockets and child processes stay there.
        fn enter<T>(&self, action: impl FnOnce() -> T) -> T {
            let own = fs::File::open(OWN_NAMESPACE).unwrap();
            rustix::thread::move_into_link_name_space(fs::File::open(self.path()).unwrap().as_fd(), None).unwrap();
            let result = action();
            rustix::thread::move_into_link_name_space(own.as_fd(), None).unwrap();
            result
        }

        fn shell(&self, script: &str) {
            let output = self.enter(|| Command::new("sh").args(["-ec", script]).output().unwrap());
            assert!(output.status.success(), "{script}: {output:?}");
        }

        fn configure(&self, ip: [u8; 4]) {
            let ip = std::net::Ipv4Addr::from(ip);
            self.shell(&format!("ip link set lo up; ip address add {ip}/24 dev wire; ip link set wire up"));
            self.shell("nft 'add table inet loss; add chain inet loss input { type filter hook input priority 0; }'");
            self.drop_packets(LOSS_PERCENT);
        }

        fn drop_packets(&self, percent: u32) {
            let rule = format!("iifname wire numgen random mod 100 <= {} drop", percent - 1);
            self.shell(&format!("nft 'flush chain inet loss input; add rule inet loss input {rule}'"));
        }
    }

    fn pid_of(env: &TestEnv, target: &str) -> u32 {
        let deployed = deployed_instance_id(&env.target_status(target));
        env.processes().into_iter().find(|(instance, _)| deployed == *instance.to_string()).unwrap().1
    }

    fn provider_endpoint(env: &TestEnv) -> String {
        let variables = fs::read_to_string(format!("/proc/{}/environ", pid_of(env, "app"))).unwrap();
        variables.split('\0').find_map(|variable| variable.strip_prefix("IDUNN_PROVIDER_SQL=")).unwrap().to_owned()
    }

    fn crash_and_recover(env: &TestEnv, target: &str) {
        let crashed = deployed_instance_id(&env.target_status(target));
        send_signal(pid_of(env, target), rustix::process::Signal::KILL);
        eventually_blocking("the restart", || {
            if deployed_instance_id(&env.target_status(target)) == crashed { Err(env.daemon_log()) } else { Ok(()) }
        });
    }

    #[test]
    fn a_dependency_crosses_a_lossy_link_and_a_partition_never_gives_two_writers() {
        let probe = "ip link add name one type veth peer name two && nft add table inet probe";
        let output = Command::new("unshare").args(["--net", "sh", "-c", probe]).output();
        if !output.is_ok_and(|output| output.status.success()) {
            test_support::skip!("needs root, veth and nftables");
        }
        let north_network = Network::new();
        let south_network = Network::new();
        north_network.shell(&format!("ip link add name wire type veth peer name wire netns {}", south_network.0.pid()));
        north_network.configure(NORTH_IP);
        south_network.configure(SOUTH_IP);
        let north = env_with_recipes(&[("ledger", ""), ("db", &provides_toml("sql"))]);
        let south = env_with_recipes(&[("ledger", ""), ("app", &dependency_toml("required", "sql"))]);
        let start_south = || south_network.enter(|| start(&south, "south", (SOUTH_IP, 9100).into()));
        let config = north_network.enter(|| start(&north, "north", (NORTH_IP, 9100).into())) + &start_south();
        north.append(FLEET_CONFIG, &config);
        south.append(FLEET_CONFIG, &config);
        let on_north = |arguments: &[&str]| north_network.enter(|| north.run_ok(arguments));
        let writers = || {
            [(&north_network, &north), (&south_network, &south)]
                .map(|(network, env)| matches!(network.enter(|| env.http("POST", "/entries", "entry")), Ok((201, _))))
        };
        let wait_for_app = |is_ready: bool, text: &str| {
            eventually_blocking(text, || {
                let entries = Value::from(south_network.enter(|| instances(&south, "app")));
                if entries[0]["ready"] == is_ready && entries.to_string().contains(text) {
                    Ok(())
                } else {
                    Err(entries)
                }
            })
        };

        // `app` waits until `db` is ready at an address that south can reach.
        south.run_ok(&["up", "app", "--no-wait"]);
        south_network.enter(|| wait_until_blocked(&south, "app", "no admitted target provides it"));
        on_north(&["up", "db", "--timeout-seconds=200"]);
        south_network.enter(|| wait_until_blocked(&south, "app", "is a loopback address"));
        on_north(&["down", "db"]);
        north.edit("etc/idunn/bindings/db.toml", "http://127.0.0.1", "http://192.0.2.1");
        on_north(&["up", "db", "--timeout-seconds=200"]);
        let endpoint = south_network.enter(|| {
            south.wait_idle("app");
            provider_endpoint(&south)
        });
        let db_address: SocketAddr = endpoint.trim_start_matches("http://").parse().unwrap();
        assert_eq!(south_network.enter(|| http_get(db_address, "/entries")), "0\n");
        wait_for_app(true, "north:db");
        on_north(&["up", "ledger", "--timeout-seconds=200"]);

        // The operator moves `ledger` during a partition.
        north_network.drop_packets(100);
        south_network.drop_packets(100);
        for env in [&north, &south] {
            env.append("etc/idunn/bindings/ledger.toml", "[placement]\nnodes = ['south']");
        }
        south.run_ok(&["--node=south", "up", "ledger", "--no-wait"]);
        wait_for_app(false, "is unknown");
        south_network.enter(|| wait_until_blocked(&south, "ledger", "another host may write the state of ledger"));
        assert_eq!(writers(), [true, false]);

        // Both hosts recover from crashes on their own.
        start_south();
        north_network.enter(|| crash_and_recover(&north, "ledger"));
        south_network.enter(|| crash_and_recover(&south, "app"));
        assert_eq!(south_network.enter(|| provider_endpoint(&south)), endpoint);
        assert_eq!(writers(), [true, false]);

        // After the partition, south learns of the writer on north, and cancels its deployment.
        north_network.drop_packets(LOSS_PERCENT);
        south_network.drop_packets(LOSS_PERCENT);
        wait_for_app(true, "north:db");
        south_network.enter(|| {
            south.wait_idle("ledger");
            south.assert_succeeds_with(&["--node=south", "status", "ledger"], "host north runs or deploys ledger");
        });
        assert_eq!(south_network.enter(|| south.target_status("ledger"))["state"]["lease"]["epoch"], 0);
        on_north(&["--node=north", "down", "ledger"]);
        assert_eq!(writers(), [false, false]);
        south_network.enter(|| south.run_ok(&["--node=south", "up", "ledger", "--timeout-seconds=200"]));
        assert_eq!(writers(), [false, true]);
    }

    #[test]
    fn crash_recovery_keeps_the_provider() {
        let provides = provides_toml("sql");
        let env = env_with_recipes(&[("app", &dependency_toml("required", "sql")), ("a", &provides), ("b", &provides)]);
        env.start_daemon();
        for target in ["b", "app", "a"] {
            env.run_ok(&["up", target, "--timeout-seconds=120"]);
        }
        env.run_ok(&["down", "b"]);
        let find_process = || {
            let deployed = deployed_instance_id(&env.target_status("app"));
            env.processes().into_iter().find(|(instance, _)| deployed == *instance.to_string())
        };
        let (crashed, pid) = find_process().unwrap();
        send_signal(pid, rustix::process::Signal::KILL);
        let (restarted, _) = eventually_blocking("the restart", || {
            find_process().filter(|(instance, _)| *instance != crashed).ok_or(())
        });
        let bundle =
            idunn_runtime::IdentityBundle::read(&env.path("var/lib/idunn/instances/app").join(restarted.hex()))
                .unwrap();
        let dependency = bundle.spec.dependencies.first().unwrap();
        assert_eq!(dependency.provider.as_ref().unwrap().as_str(), "b");
    }

    #[test]
    fn a_scheduled_backup_that_waits_for_a_provider_opens_an_incident() {
        let env = program_with_provider("backup.schedule = '@every 2s'");
        env.run_ok(&["down", "db"]);
        env.wait_for_output(&["incidents"], "a scheduled backup of app is delayed: it needs sql");
    }
}
