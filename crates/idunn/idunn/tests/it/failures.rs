//! Tests that failed backups and interrupted jobs open incidents and notify the operator.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::TestEnv;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use test_support::eventually_blocking;

impl TestEnv {
    /// Writes a shell script that runs in the host's directory, and sets a field of the binding to its command.
    fn set_command(&self, field: &str, script: &str) {
        let path = self.path(field);
        fs::write(&path, format!("#!/bin/sh\ncd {}\n{script}\n", self.path("").display())).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        self.append(BINDING, &format!("{field} = [{path:?}]"));
    }

    fn wait_for_notification(&self, state: &str, text: &str) {
        eventually_blocking(text, || {
            let messages = fs::read_to_string(self.path("notifications")).unwrap_or_default();
            let matches = |line: &str| line.contains(&format!("\"state\":\"{state}\"")) && line.contains(text);
            if messages.lines().any(matches) { Ok(()) } else { Err(messages + &self.daemon_log()) }
        });
    }
}

#[test]
fn a_failed_scheduled_backup_or_copy_is_an_incident_until_one_succeeds() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.set_command("incidents.command", "{ cat; echo; } >>notifications");
    env.set_command("backup.command", r#"[ -d other-host ] && cp -r "$1" other-host"#);
    env.edit(BINDING, "before_deployment = true", "before_deployment = false");
    env.append(BINDING, "backup.schedule = '@every 2s'");
    env.append("srv/app/state.snapshots", "in the way");
    env.deploy_app();
    env.wait_for_notification("open", "a scheduled backup of app failed");
    env.assert_fails_with(&["doctor"], "The newest backup is");
    env.wait_for_output(&["status", "app"], "history     backup app-");
    let incidents: serde_json::Value = serde_json::from_str(&env.run_ok(&["incidents", "-o", "json"])).unwrap();
    assert_eq!(incidents[0]["incident"]["condition"], "Backup");

    fs::remove_file(env.path("srv/app/state.snapshots")).unwrap();
    env.wait_for_notification("closed", "a scheduled backup of app failed");
    env.wait_for_notification("open", "`backup.command` of app failed");
    fs::create_dir(env.path("other-host")).unwrap();
    env.wait_for_notification("closed", "`backup.command` of app failed");
    let copy = fs::read_dir(env.path("other-host")).unwrap().next().unwrap().unwrap().path();
    eventually_blocking("the whole copy", || copy.join("state/data/db").metadata());
}

mod long {
    use super::*;

    #[test]
    fn a_backup_waits_for_a_job_and_reports_the_tasks_that_it_kills() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.start_daemon_with_fast_monitor();
        env.set_command("incidents.command", "{ cat; echo; } >>notifications");
        // The program gets 0.8 s to stop.
        env.append(BINDING, "deadlines.letting_go = 2");
        let job = "[ -e done ] || { echo begun >job; until [ -e done ]; do sleep 0.05; done; }; [ ! -e fail ]";
        env.append(RECIPE, &format!("jobs.report = {{ schedule = '@every 1s', command = ['sh', '-c', '{job}'] }}"));
        let worker = |on_term: &str| {
            format!(r#"['sh', '-c', 'trap "{on_term}" TERM; echo $0 >$0; while :; do sleep 0.05; done'"#)
        };
        env.append(RECIPE, &format!("workers.deaf.command = {}, 'deaf']", worker("")));
        env.append(RECIPE, &format!("workers.slow.command = {}, 'slow']", worker("sleep 2.5; touch flushed; exit")));
        env.append(RECIPE, "workers.slow.stop_seconds = 60");
        env.commit();
        env.deploy_app();
        [("job", "begun"), ("deaf", "deaf"), ("slow", "slow")]
            .iter()
            .for_each(|(file, text)| env.wait_for_state(file, text));
        env.assert_fails_with(&["backup", "app", "--timeout-seconds=1"], "because the job report is still running");
        assert_eq!(env.snapshots("backup").len(), 0);

        env.append("srv/app/state/done", "");
        let output = env.run_ok(&["backup", "app"]);
        assert!(output.contains("the worker deaf was killed") && !output.contains("worker slow"), "{output}");
        // The job ran in the replaced process, which may still be draining.
        let log = env.run_ok(&["logs", "app", "--service"]);
        assert_eq!(log.matches("the program drained and stopped").count(), 1, "{log}");
        assert!(env.path("srv/app/state/flushed").exists());
        env.assert_fails_with(&["doctor"], "`workers.deaf.stop_seconds` gives it more time");

        // The backup may also have interrupted a new run of the job, and the next run closes that incident.
        eventually_blocking("the job to have no incident", || {
            let incidents = env.run_ok(&["incidents"]);
            if incidents.contains("the job report") { Err(incidents) } else { Ok(()) }
        });
        env.append("srv/app/state/fail", "");
        env.wait_for_notification("open", "the job report exited with code 1");
        fs::remove_file(env.path("srv/app/state/fail")).unwrap();
        env.wait_for_notification("closed", "the job report exited with code 1");

        fs::remove_file(env.path("srv/app/state/job")).unwrap();
        fs::remove_file(env.path("srv/app/state/done")).unwrap();
        env.wait_for_state("job", "begun");
        env.assert_succeeds_with(&["down", "app"], "the job report was killed before it finished");
    }
}
