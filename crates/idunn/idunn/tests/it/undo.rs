//! Tests of undoing a failed deployment: without a route, beneath a `[service]`, on a full disk and when the undo fails.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::programs::recipe;
use crate::test_env::TestEnv;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use test_support::eventually_blocking;

/// A file system of 10 MiB, which is unmounted on drop.
pub(crate) struct Volume(PathBuf);

impl Volume {
    /// Returns `None` without root.
    pub(crate) fn mount(path: PathBuf) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            test_support::skip!("mounting needs root");
        }
        fs::create_dir_all(&path).unwrap();
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=10m,mode=755", "tmpfs"]).arg(&path).status();
        assert!(status.unwrap().success());
        Some(Self(path))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn a_failed_step_before_release_is_undone_without_a_route() {
    let recipe = recipe(
        "command = ['sh', '-c', 'echo work >>log; exec sleep 1000']\ntransport = 'private'\nstate = 'v1'\n\
         before_release = ['sh', '-c', 'echo migrated >>log']",
    );
    let env = TestEnv::with_app(&[("deployment/idunn/recipe.toml", &recipe)], &[]);
    env.deploy_app();
    env.edit(RECIPE, "echo migrated >>log", "echo half >>log; exit 1");
    env.commit();
    env.assert_fails_with(&["up", "app"], "the state was restored from its snapshot");
    env.wait_for_state("log", "migrated\nwork\nwork\n");

    // The program's own work is never discarded.
    env.edit(RECIPE, "exit 1", "exit 0");
    env.edit(RECIPE, "echo work >>log; exec sleep 1000", "echo job >>log");
    env.commit();
    env.run_ok(&["up", "app", "--no-wait"]);
    env.wait_for_output(&["incidents"], "is stuck");
    assert!(env.read("srv/app/state/log").contains("work\nhalf\njob\n"));
}

#[test]
fn a_service_forgets_the_writes_that_were_undone() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    assert_eq!(env.http_status("POST", "/entries", "kept"), 201);
    env.wait_idle("ledger");
    let (old, _) = env.processes()[0];
    // Stop the daemon once the candidate has the lease, and write in the candidate's place.
    env.commit_ledger("2");
    env.start_daemon_with(&[("IDUNN_CRASH_AT", "granted".to_owned())]);
    env.run_ok(&["up", "ledger", "--no-wait"]);
    eventually_blocking("the crash", || if env.daemon_exited() { Ok(()) } else { Err(env.daemon_log()) });
    env.append("srv/ledger/state/journal", "undone");
    assert_eq!(env.get("/entries/2"), "undone\n");
    let (_, candidate) = env.processes().into_iter().find(|(instance, _)| *instance != old).unwrap();
    crate::test_env::send_signal(candidate, rustix::process::Signal::KILL);
    env.start_daemon();
    env.wait_idle("ledger");
    assert_eq!(env.http_status("GET", "/entries/2", ""), 404);
    assert_eq!(env.get("/entries/1"), "kept\n");
}

#[test]
fn a_release_that_fills_the_disk_is_undone() {
    let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
    let Some(_volume) = Volume::mount(env.path("volume")) else { return };
    env.init(&[]);
    env.edit(BINDING, "srv/app/state", "volume/state");
    env.first_deployment();
    env.run_ok(&["run", "app", "--", "sh", "-c", "head -c 2500000 /dev/urandom >archive"]);
    let archive = fs::read(env.path("volume/state/archive")).unwrap();
    let fill = r#"[ "$IDUNN_TRIAL" ] || { rm archive; cat /dev/zero >zeros; }"#;
    env.append(RECIPE, &format!("before_release = ['sh', '-c', '{fill}']"));
    env.commit();
    env.assert_fails_with(&["up", "app"], "the state was restored from its snapshot");
    assert!(fs::read(env.path("volume/state/archive")).unwrap() == archive);
    assert_eq!(env.write(), "1");
}

#[test]
fn snapshots_do_not_leave_the_states_volume_unasked() {
    let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
    let Some(_volume) = Volume::mount(env.path("srv/app/state")) else { return };
    env.create_state_dir("app", "state");
    env.init(&[]);
    env.commit();
    env.start_daemon();
    env.provision_ok(&["target", "app", "--yes"]);
    env.assert_fails_with(&["up", "app"], "is a volume of its own");
    assert!(!env.path("srv/app/state.snapshots").exists());
    env.append(BINDING, &format!("backup.directory = {:?}", env.path("vault")));
    assert!(!env.deploy_app().contains("warning"));
}

#[test]
fn an_undo_that_fails_opens_an_incident_until_it_succeeds() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.deploy_app();
    let step = "echo begun >step; until [ -e fail ]; do sleep 0.05; done; exit 1";
    env.append(RECIPE, &format!("trial = false\nbefore_release = ['sh', '-c', '{step}']"));
    env.commit();
    env.run_ok(&["up", "app", "--no-wait"]);
    env.wait_for_state("step", "begun");
    fs::rename(env.path("srv/app/state.snapshots"), env.path("moved")).unwrap();
    env.append("srv/app/state/fail", "");
    env.wait_for_output(&["incidents"], "is stuck");
    env.wait_for_output(&["status", "app"], "cannot undo the writes");
    fs::rename(env.path("moved"), env.path("srv/app/state.snapshots")).unwrap();
    env.wait_for_output(&["incidents"], "No open incidents");
    assert_eq!((env.write(), env.path("srv/app/state/step").exists()), ("1".to_owned(), false));
}

mod long {
    use super::*;

    #[test]
    fn earlier_snapshots_make_room_for_a_deployment_but_backups_do_not() {
        let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
        let Some(_volume) = Volume::mount(env.path("volume")) else { return };
        env.init(&[]);
        env.edit(BINDING, "srv/app/state", "volume/state");
        env.first_deployment();
        // Three copies of the state fit on the volume, and four do not.
        env.run_ok(&["run", "app", "--", "sh", "-c", "head -c 3000000 /dev/urandom >archive"]);
        env.commit_notes("two");
        env.deploy_app();
        let earlier = env.snapshots("deployment").pop().unwrap();
        env.commit_notes("three");
        let output = env.deploy_app();
        assert!(output.contains("earlier snapshots were deleted") && output.contains(&earlier), "{output}");

        eventually_blocking("the trial run's copy to be deleted", || {
            let entries = fs::read_dir(env.path("volume/state.snapshots")).unwrap();
            let names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            if names.iter().any(|name| name.starts_with('.')) { Err(names) } else { Ok(()) }
        });
        env.run_ok(&["backup", "app"]);
        env.wait_for_output(&["doctor"], "the next deployment of app will fail");
        env.commit_notes("four");
        env.assert_fails_with(&["up", "app"], "the copies of the state need 6 MiB");
        assert_eq!([env.snapshots("deployment").len(), env.snapshots("backup").len()], [1, 1]);
    }
}
