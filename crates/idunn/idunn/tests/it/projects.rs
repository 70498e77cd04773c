//! Deploys the kinds of project that `idunn init` recognizes, and changes their bindings.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::TestEnv;
use crate::web::run_in;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use test_support::reserve_ports;

#[test]
fn a_procfile_can_name_a_command_that_pip_installs() {
    let server = "import http.server, sys\ndef main():\n    \
                  http.server.HTTPServer(('127.0.0.1', int(sys.argv[1])), http.server.SimpleHTTPRequestHandler).serve_forever()\n";
    let procfile = "web: stall-serve $PORT\nrelease: echo released > $STATE_DIRECTORY/release\n\
                    mail: echo working > $STATE_DIRECTORY/mail; sleep 1000\n";
    let env = TestEnv::with_files(&[
        ("Procfile", procfile),
        ("requirements.txt", "--no-index\n./stall-1-py3-none-any.whl\n"),
        ("page", "in the project"),
        ("wheel/stall.py", server),
        ("wheel/stall-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: stall\nVersion: 1\n"),
        ("wheel/stall-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"),
        ("wheel/stall-1.dist-info/entry_points.txt", "[console_scripts]\nstall-serve = stall:main\n"),
        ("wheel/stall-1.dist-info/RECORD", ""),
    ]);
    run_in(
        &env.path("origin/wheel"),
        "/usr/bin/python3 -m zipfile -c ../stall-1-py3-none-any.whl stall.py stall-1.dist-info",
    );
    assert!(env.init(&[]).contains(r#"command = ["stall-serve", "${PORT}"]"#));
    env.first_deployment();
    assert_eq!(env.get("/page"), "in the project");
    assert_eq!(env.read("srv/app/state/release"), "released\n");
    env.wait_for_state("mail", "working\n");
}

#[test]
fn source_is_published_only_on_request() {
    for private_file in ["config.PHP", "lib/db.sqlite3", ".env", ".env.production", "Dockerfile"] {
        let env = TestEnv::with_files(&[("index.html", ""), (private_file, "")]);
        let origin = env.path("origin").display().to_string();
        env.assert_fails_with(&["init", &origin], private_file);
        env.assert_fails_with(&["init", &origin, "--site=missing"], "has no directory missing");
        assert!(env.init(&["--site=."]).contains("source = \".\""));
    }
}

mod long {
    use super::*;

    #[test]
    fn a_changed_variable_or_secret_reuses_the_build() {
        let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
        env.init(&[]);
        env.append(
            RECIPE,
            "build = [['sh', '-c', 'cat /proc/sys/kernel/random/uuid > stamp']]\nsecret_values = ['KEY']",
        );
        let set_secret = |value: &str| {
            fs::write(env.path("key"), value).unwrap();
            fs::set_permissions(env.path("key"), fs::Permissions::from_mode(0o600)).unwrap();
        };
        set_secret("first");
        env.append(
            BINDING,
            &format!("runners.build.allowed_programs = ['sh']\nworkload.secret_files.KEY = {:?}", env.path("key")),
        );
        env.first_deployment();
        let stamp = || {
            let path = env.get("/APP_DIRECTORY") + "/stamp";
            (fs::read_to_string(&path).unwrap(), fs::metadata(path).unwrap().ino())
        };
        let first_build = stamp();

        env.append(BINDING, "workload.environment.GREETING = 'hi'");
        env.deploy_app();
        assert_eq!((env.get("/GREETING"), stamp()), ("hi".to_owned(), first_build.clone()));
        set_secret("second");
        env.deploy_app();
        assert_eq!((env.get("/KEY"), stamp()), ("second".to_owned(), first_build.clone()));
        env.run_ok(&["rollback", "app"]);
        assert_eq!((env.http_status("GET", "/GREETING", ""), stamp()), (404, first_build.clone()));

        env.append(BINDING, "runners.build.environment.MODE = 'fast'");
        env.deploy_app();
        assert_ne!(stamp().0, first_build.0, "a changed runner should build again");
    }

    #[test]
    fn a_subdirectory_is_deployed_by_two_bindings() {
        let env = TestEnv::with_files(&[("index.html", ""), ("api/app.py", PYTHON_APP)]);
        let (origin, api) = (env.path("origin").display().to_string(), env.path("origin/api").display().to_string());
        env.assert_fails_with(&["init", &origin], "would also publish \"api/app.py\"");
        assert!(!env.path(RECIPE).exists());
        let targets = [("kiosk", reserve_ports(4)), ("kiosk-staging", reserve_ports(4))];
        for (target, port) in targets {
            let (listen, private_ports) = (format!("--listen=127.0.0.1:{port}"), format!("--private-ports={port}"));
            env.run_ok(&["init", &api, "--target", target, "--state-group=nogroup", &listen, &private_ports]);
            env.append(
                &format!("etc/idunn/bindings/{target}.toml"),
                &format!("workload.environment.STAGE = '{target}'"),
            );
            env.provision_ok(&["target", target, "--yes"]);
        }
        env.commit();
        let (recipe, bindings) = (format!("{api}/deployment/idunn/recipe.toml"), env.path("etc/idunn/bindings"));
        env.assert_succeeds_with(&["validate", &recipe, bindings.to_str().unwrap()], "kiosk-staging");
        env.start_daemon();
        for (target, port) in targets {
            env.run_ok(&["up", target]);
            let curl = |arguments: &str| {
                run_in(&env.path(""), &format!("curl -sS --noproxy * http://127.0.0.1:{port}{arguments}"))
            };
            assert_eq!([curl("/STAGE"), curl(" -X POST")], [target, "1"]);
            let app_directory = std::path::PathBuf::from(curl("/APP_DIRECTORY"));
            assert!(app_directory.join("app.py").exists() && !app_directory.join("index.html").exists());
        }
    }
}
