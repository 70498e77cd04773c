//! Runs a Django project with SQLite from the recipe that `idunn init` writes: HTTPS, an administrator, a scheduled job,
//! and a migration that fails at its second step.
//!
//! The failing deployment is repeated with the daemon killed at its crash points. `IDUNN_CRASHES=1`, as in `cargo xtask
//! e2e idunn-extended`, tests every crash point, which takes minutes. By default, a few are sampled.

use crate::app::{RECIPE, exchange};
use crate::programs::assert_consecutive;
use crate::test_env::TestEnv;
use crate::web::{TestCa, run_in};
use std::fs;
use std::io::BufReader;
use std::net::TcpStream;
use test_support::eventually_blocking;

const MANAGE: &str = "${APP_DIRECTORY}/manage.py";
const SAMPLED_POINTS: usize = 2;

/// The first migration is committed, and breaks the old release. The second fails because all rows have the same label.
const MIGRATIONS: [(&str, &str, &str); 2] = [
    ("0002_rename", "0001_initial", "RenameField('jar', 'label', 'name')"),
    ("0003_unique", "0002_rename", "AlterField('jar', 'name', models.TextField(unique=True))"),
];

/// Asks the service for its number of rows. Django rejects a request without a known host name.
fn count_rows(env: &TestEnv) -> usize {
    let mut stream = BufReader::new(TcpStream::connect(env.service_address).unwrap());
    let head = exchange(&mut stream, "GET /jars HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    assert!(head.starts_with("http/1.1 200"), "{head}");
    std::io::read_to_string(stream).unwrap().parse().unwrap()
}

/// Runs Python code in the project's shell, and returns its output.
fn shell(env: &TestEnv, code: &str) -> String {
    env.run_ok(&["run", "app", "--", "python3", MANAGE, "shell", "-c", code])
}

/// Creates an administrator on a terminal, who then logs in over HTTPS.
fn check_admin_site(env: &TestEnv, curl: &str, ca: &TestCa) {
    let run = |line: String| run_in(&env.path(""), &line);
    let login = run(format!("{curl}/admin/login/ -c cookies"));
    let attribute = |marker: &str| login.split_once(marker).unwrap().1.split('"').next().unwrap().to_owned();
    let style = run(format!("{curl}/static/{} -i", attribute("href=\"/static/")));
    assert!(style.starts_with("HTTP/1.1 200") && style.contains("text/css") && style.contains("body {"), "{style}");

    let password = "plums-in-winter\r";
    // The first prompt offers the name of the program's user.
    let dialogue = [("'): ", "keeper\r"), ("Email address: ", "\r"), ("Password: ", password), ("(again): ", password)];
    let (code, screen) = env.run_on_terminal(&["python3", MANAGE, "createsuperuser"], &dialogue);
    assert!(code == 0 && screen.contains("Superuser created") && !screen.contains("plums"), "{screen}");
    // Django accepts this form only if it knows the request's scheme and host.
    let (url, token) = (curl.rsplit(' ').next().unwrap(), attribute("csrfmiddlewaretoken\" value=\""));
    let form = format!("csrfmiddlewaretoken={token}&username=keeper&password={}", password.trim());
    let response = run(format!("{curl}/admin/login/ -i -b cookies -H Origin:{url} -e {url}/ -d {form}"));
    assert!(response.starts_with("HTTP/1.1 302") && response.contains("sessionid="), "{response}");
    assert!(env.path("srv/app/state/db.sqlite3").exists() && env.read("srv/app/state/secret-key").len() == 64);

    let redirect =
        run(format!("curl -si --noproxy * -H Host:app.test http://127.0.0.1:{}/jars?a=b", ca.challenge_port));
    assert!(
        redirect.starts_with("HTTP/1.1 308") && redirect.contains(&format!("Location: {url}/jars?a=b")),
        "{redirect}"
    );
    assert!(!run(format!("{curl}/static../shop/settings.py --path-as-is")).contains("SECRET_KEY"));
}

/// Lets the administrator's session expire, and waits until the generated job has deleted it.
fn check_scheduled_job(env: &TestEnv) {
    let sessions =
        |query: &str| shell(env, &format!("from django.contrib.sessions.models import Session; print({query})"));
    assert_eq!(sessions("Session.objects.update(expire_date='2000-01-01T00:00Z')"), "1\n");
    eventually_blocking("the job", || {
        Some(sessions("Session.objects.count()")).filter(|count| count == "0\n").ok_or(())
    });
    env.wait_for_output(&["logs", "app"], "the job clearsessions finished");
}

mod long {
    use super::*;

    #[test]
    fn a_django_project_goes_from_init_to_https_and_survives_a_failed_migration() {
        let (mut env, ca) = (TestEnv::with_django_project(), TestCa::start());
        let nginx = env.start_nginx();
        let curl = env.init_with_https(&ca);
        env.edit(RECIPE, "@daily", "@every 3s");
        env.first_deployment();
        env.wait_for_https(&curl);
        nginx.wait_for_workers();
        check_admin_site(&env, &curl, &ca);
        check_scheduled_job(&env);
        env.edit(RECIPE, "@every 3s", "@daily");
        let working_commit = env.commit();
        env.deploy_app();

        // The trial run must not migrate a database outside the state directory. This engine connects to nothing.
        let external = "DATABASES['other'] = {'ENGINE': 'django.db.backends.dummy'}";
        env.append("origin/shop/settings.py", external);
        env.commit();
        env.assert_fails_with(&["up", "app"], "the database 'other' is not in the state directory");
        env.edit("origin/shop/settings.py", external, "");

        for (name, previous, operation) in MIGRATIONS {
            let class =
                format!("    dependencies = [('jars', '{previous}')]\n    operations = [migrations.{operation}]");
            let file = format!("origin/jars/migrations/{name}.py");
            env.append(
                &file,
                &format!("from django.db import migrations, models\nclass Migration(migrations.Migration):\n{class}"),
            );
        }
        env.edit("origin/jars/models.py", "label = models.TextField()", "name = models.TextField(unique=True)");
        env.edit("origin/shop/urls.py", "label=", "name=");
        env.commit();
        let writes = env.under_load("close", || {
            eventually_blocking("two rows", || Some(count_rows(&env)).filter(|rows| *rows >= 2).ok_or("fewer"));
            env.assert_fails_with(&["up", "app"], "UNIQUE constraint failed");
            // Without the trial run, the migration always reaches the real state.
            env.append(RECIPE, "trial = false");
            env.commit();
            env.wait_idle("app");
            let crash_log = env.path("points");
            env.start_daemon_with(&[("IDUNN_CRASH_LOG", crash_log.display().to_string())]);
            env.assert_fails_with(&["up", "app"], "the state was restored from its snapshot");
            env.wait_idle("app");
            env.assert_succeeds_with(&["logs", "app"], "Applying jars.0002_rename... OK");

            let count = fs::read_to_string(crash_log).unwrap().lines().count();
            let stride =
                if std::env::var_os("IDUNN_CRASHES").is_some() { 1 } else { count.div_ceil(SAMPLED_POINTS + 1) };
            println!("{count} crash points");
            for point in (stride..count).step_by(stride).map(|point| point.to_string()).chain(["snapshot".to_owned()]) {
                env.start_daemon_with(&[("IDUNN_CRASH_AT", point.clone())]);
                env.run_ok(&["up", "app", "--no-wait"]);
                eventually_blocking("the daemon to crash", || {
                    // The number of crash points depends on timing, so the deployment may end first.
                    let state = env.target_status("app")["state"].take();
                    let has_ended = state["deployment"].is_null() && state["queue"] == serde_json::json!([]);
                    if env.daemon_exited() || has_ended { Ok(()) } else { Err(state) }
                });
                env.start_daemon();
                assert_eq!(env.wait_idle("app")["commit"], working_commit, "after a crash at {point}");
                assert!(count_rows(&env) >= 2, "after a crash at {point}");
            }
        });
        assert_consecutive(&writes);
        assert_eq!(count_rows(&env), writes.len());
        // The second deployment may have interrupted the job, which ran every 3 s until then.
        let incidents = env.run_ok(&["incidents", "--all"]);
        let is_unrelated =
            |line: &str| line == "No open incidents." || line.contains("the job clearsessions was killed");
        assert!(incidents.lines().all(is_unrelated), "{incidents}");
        let query = "from django.contrib.auth.models import User; print(User.objects.get().username)";
        assert_eq!(shell(&env, query), "keeper\n");
        assert_eq!(run_in(&env.path(""), &format!("{curl}/jars -X POST")), (writes.len() + 1).to_string());
    }
}
