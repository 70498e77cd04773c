//! Upgrades a host from the real programs of an earlier release while it serves requests.

mod long {
    use crate::app::{BINDING, PYTHON_APP};
    use crate::test_env::{IDUNN, TestEnv};
    use std::fs::{self, File};
    use std::path::{Path, PathBuf};
    use test_support::{ProcessGuard, eventually_blocking};

    /// The directory with the programs of an earlier release, such as 47379f5f.
    const EARLIER_RELEASE: &str = "IDUNN_EARLIER_RELEASE";

    /// Replaces the host's programs as a package manager does, so that running processes keep their deleted files.
    fn install(env: &TestEnv, release: &Path) {
        fs::create_dir_all(env.path("bin")).unwrap();
        for name in ["idunn", "idunn-keeper", "idunn-provision"] {
            fs::copy(release.join(name), env.path("bin/new")).unwrap();
            fs::rename(env.path("bin/new"), env.path("bin").join(name)).unwrap();
        }
    }

    /// Runs an installed program with arguments that contain no spaces.
    fn run_installed(env: &TestEnv, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        let output = env.command_of(&env.path("bin").join(words[0]), &words[1..]).output().unwrap();
        env.assert_success(&words, output);
    }

    fn start_installed_daemon(env: &TestEnv) -> ProcessGuard {
        let log = File::options().append(true).create(true).open(env.path("daemon.log")).unwrap();
        ProcessGuard::spawn(env.command_of(&env.path("bin/idunn"), &["serve", "--notice-millis=20"]).stderr(log))
    }

    #[test]
    fn an_upgrade_keeps_the_supervisor_and_the_route_and_fails_no_request() {
        let Some(earlier) = std::env::var_os(EARLIER_RELEASE).map(PathBuf::from) else {
            test_support::skip!("{EARLIER_RELEASE} does not name the directory of an earlier release");
        };
        let mut env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
        let nginx = env.start_nginx();
        install(&env, &earlier);
        let init = format!(
            "idunn init {} --target=app --listen={} --private-ports={} --state-group=nogroup --nginx",
            env.path("origin").display(),
            env.service_address,
            env.service_address.port()
        );
        run_installed(&env, &init);
        env.append(BINDING, "rollout.drain_seconds = 5");
        env.commit();
        run_installed(&env, "idunn-provision target app --yes");
        let mut daemon = Some(start_installed_daemon(&env));
        run_installed(&env, "idunn up app");
        assert_eq!(env.write(), "1");
        run_installed(&env, "idunn backup app");
        let old_backup = env.snapshots("backup").remove(0);
        let supervisor = eventually_blocking("the replaced supervisor to exit", || {
            let processes = env.processes();
            if processes.len() == 1 { Ok(processes) } else { Err(format!("{processes:?}")) }
        });
        let reloads = nginx.reloads();

        let writes = env.under_load("close", || {
            install(&env, Path::new(IDUNN).parent().unwrap());
            drop(daemon.take());
            assert_eq!(env.get("/version"), "one");
            daemon = Some(start_installed_daemon(&env));
            env.assert_succeeds_with(&["up", "app"], "the release is up to date");
            env.wait_idle("app");
            env.assert_succeeds_with(&["status", "app"], "state       serving");
            env.assert_succeeds_with(&["run", "app", "--", "ls", "data"], "db");
            assert_eq!(env.processes(), supervisor);
            assert_eq!(nginx.reloads(), reloads);

            env.assert_succeeds_with(&["backup", "app"], "is admitted");
            env.assert_succeeds_with(&["run", "app", "--", "ls", "data"], "db");
            env.run_ok(&["restart", "app"]);
            env.edit("origin/app.py", r#"version="one""#, r#"version="two""#);
            env.commit();
            env.deploy_app();
        });
        let numbers: Vec<u64> = writes.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, (2..=*numbers.last().unwrap()).collect::<Vec<u64>>());

        env.run_ok(&["restore", "app", &old_backup]);
        assert_eq!([env.write(), env.get("/version")], ["2", "two"]);
        env.run_ok(&["restore", "app", &old_backup, "--rollback"]);
        assert_eq!([env.write(), env.get("/version")], ["2", "one"]);
        env.assert_succeeds_with(&["incidents"], "No open incidents");
    }
}
