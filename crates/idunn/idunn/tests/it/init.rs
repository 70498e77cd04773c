//! `idunn init`, and the validation of the files that it writes.
//!
//! It writes a recipe (build and run instructions) into the repository and a binding (the operator's configuration) on
//! the host. `idunn validate` prints "admitted" if they match.

use crate::app::{BINDING, RECIPE, SCHEDULE_SETTING};
use crate::test_env::TestEnv;
use std::fs;

#[test]
fn init_detects_the_kind_of_repository() {
    let package = r#"{"dependencies": {"a": "1"}, "scripts": {"build": "tsc", "start": "node dist/main.js"}}"#;
    for (files, expected) in [
        (&[("main.py", ""), ("requirements.txt", "")][..], r#"["python3", "${APP_DIRECTORY}/main.py"]"#),
        (&[("package.json", package), ("package-lock.json", "")], r#"[["npm", "ci"], ["npm", "run", "build"]]"#),
        (&[("package.json", r#"{"scripts": {"start": "next start"}}"#)], r#"["npm", "start", "--prefix""#),
        (
            &[("package.json", r#"{"scripts": {"start": "A=b node s.js"}}"#)],
            r#"["env", "A=b", "node", "${APP_DIRECTORY}/s.js"]"#,
        ),
        (&[("Cargo.toml", "[package]\nname = 'tool'")], "target/release/tool"),
        (&[("index.html", ""), ("app.js", "")], "static_release"),
    ] {
        let env = TestEnv::with_files(files);
        env.init(&[]);
        let text = env.read(RECIPE) + &env.read(BINDING);
        assert!(text.contains(expected), "{text}");
        env.assert_succeeds_with(
            &["validate", env.path(RECIPE).to_str().unwrap(), env.path(BINDING).to_str().unwrap()],
            "admitted",
        );
        // The generated files should be short. Paths below `srv` do not count, because only `--root` adds them.
        let line_count = text.lines().filter(|line| !line.contains("/srv/app/")).count();
        assert!(line_count <= 21 || files[0].0 == "Cargo.toml", "{text}");
    }
}

#[test]
fn init_starts_frameworks_and_names_what_it_leaves_out() {
    let fastapi = ("app/main.py", "api: FastAPI = fastapi.FastAPI(title='a')");
    let alembic = ("alembic.ini", "[alembic]\nsqlalchemy.url = sqlite:///./stock.db");
    let procfile = ("Procfile", "release: alembic upgrade head\nweb: uvicorn app.main:api --port $PORT");
    let pyproject = ("pyproject.toml", "[project]\ndependencies = ['flask']");
    let flask = ("app.py", "def create_app():\n    app = Flask(__name__)");
    let svelte = |adapter| {
        format!(
            r#"{{"scripts": {{"build": "vite build"}}, "devDependencies": {{"@sveltejs/kit": "2", "{adapter}": "3"}}}}"#
        )
    };
    let [svelte_server, svelte_site] = ["@sveltejs/adapter-node", "@sveltejs/adapter-static"].map(svelte);
    for (files, options, expected) in [
        (&[fastapi, ("requirements.txt", "fastapi")][..], &[][..], r#""requirements.txt", "uvicorn"]]"#),
        (
            &[fastapi, ("requirements.txt", "hypercorn")],
            &[],
            r#""hypercorn", "--bind", "${HOST}:${PORT}", "app.main:api"]"#,
        ),
        (
            &[fastapi, ("requirements.txt", "uvicorn"), alembic, procfile],
            &[],
            r#""-c", "${APP_DIRECTORY}/alembic.ini", "upgrade""#,
        ),
        (&[flask, pyproject], &[], r#""app:create_app()"]"#),
        (&[flask, pyproject, ("uv.lock", "")], &[], r#""-r", "uv-requirements.txt", "gunicorn"]]"#),
        (
            &[("go.mod", "module a.test/gopher\n"), ("main.go", "package main")],
            &[],
            r#"[["go", "build", "-o", "gopher", "."]]"#,
        ),
        (&[("public/index.php", "")], &[], r#""-t", "${APP_DIRECTORY}/public"]"#),
        (
            &[("app/a", ""), ("www/a", "")],
            &["--", "x", "app", "-t", "www"],
            r#"["x", "app", "-t", "${APP_DIRECTORY}/www"]"#,
        ),
        (&[("package.json", r#"{"scripts": {"start": "next start"}}"#)], &[], r#""--", "--hostname", "${HOST}"]"#),
        (&[("package.json", r#"{"scripts": {"build": "vite build"}}"#)], &[], r#"fallback = "index.html""#),
        (
            &[("package.json", r#"{"main": "a.js", "dependencies": {"next": "15"}}"#)],
            &[],
            r#"scratch_directories = [".next/server""#,
        ),
        (&[("package.json", &svelte_server)], &[], r#"["node", "${APP_DIRECTORY}/build/index.js"]"#),
        (&[("package.json", &svelte_site)], &[], r#"source = "build""#),
        (&[("app.py", "")], &["--origin=git@git.test:app.git"], "repository.ssh_key_file"),
    ] {
        let env = TestEnv::with_files(files);
        let output = env.init(options);
        assert!(output.contains(expected) && !output.contains("Complete the binding"), "{output}");
        assert!(!output.contains("\ndirectory =") && !output.contains("trial = false"), "{output}");
    }

    let env = TestEnv::with_files(&[("server.js", ""), ("public/site.css", ""), ("Gemfile", ""), (".env", "")]);
    crate::test_env::git(&env.path("origin"), &["remote", "add", "origin", "git@git.test:team/notes.git"]);
    let (_, output) = env.run(&["init", "--target=app", env.path("origin").to_str().unwrap()]);
    for note in
        ["relative path `public`", "dependencies in Gemfile", "idunn env import app .env", "no key for git@git.test"]
    {
        assert!(output.contains(note), "{output}");
    }
    env.append(RECIPE, "build = [['go', 'build']]");
    let [recipe, binding] = [RECIPE, BINDING].map(|file| env.path(file).display().to_string());
    env.assert_fails_with(&["validate", &recipe, &binding], r#"add `runners.build.allowed_programs = ["go"]`"#);
}

#[test]
fn the_django_settings_follow_the_route_and_replace_mailers_in_a_trial_run() {
    let manage = ("manage.py", "import django; setdefault('DJANGO_SETTINGS_MODULE', 'settings')");
    let env = TestEnv::with_files(&[
        manage,
        ("settings.py", "INSTALLED_APPS = []\nMAILERS = {'default': {'BACKEND': 'smtp'}}"),
    ]);
    env.init(&[]);
    let script = "import idunn_settings as s; print(s.MAILERS['default']['BACKEND'], hasattr(s, 'EMAIL_BACKEND'), s.ALLOWED_HOSTS[1])";
    let mut python = std::process::Command::new("/usr/bin/python3");
    python.args(["-B", "-c", script]).current_dir(env.path("origin"));
    let output = python.env("IDUNN_TRIAL", "1").env("IDUNN_HOST_NAMES", "a.test,b.test").output().unwrap();
    assert_eq!(
        crate::test_env::combined_output(&output),
        "django.core.mail.backends.dummy.EmailBackend False b.test\n"
    );
}

#[test]
fn init_turns_the_trial_run_off_for_an_external_database() {
    let manage = ("manage.py", "import django; setdefault('DJANGO_SETTINGS_MODULE', 'settings')");
    for (files, has_trial) in [
        (&[manage, ("settings.py", "ENGINE = 'django.db.backends.sqlite3'\n# Or postgresql.")][..], true),
        (&[manage, ("settings.py", "ENGINE = 'django.db.backends.postgresql'")], false),
        (&[manage, ("requirements.txt", "Django\npsycopg[binary]==3.2")], false),
        (&[("server.js", ""), ("package.json", r#"{"dependencies": {"pg": "8"}}"#)], false),
        (&[("Procfile", "web: serve\nrelease: migrate")], false),
    ] {
        let env = TestEnv::with_files(files);
        env.init(&[]);
        assert_eq!(!env.read(RECIPE).contains("\ntrial = false\n"), has_trial, "{}", env.read(RECIPE));
    }
}

#[test]
fn init_schedules_backups_only_for_a_program_with_state() {
    for (file, option, has_backups) in
        [("app.py", None, true), ("app.py", Some("--stateless"), false), ("index.html", None, false)]
    {
        let env = TestEnv::with_files(&[(file, "")]);
        let origin = env.path("origin");
        let mut arguments = vec!["init", "--target=app", origin.to_str().unwrap()];
        arguments.extend(option);
        env.run_ok(&arguments);
        let binding = env.read(BINDING);
        assert_eq!(binding.contains(SCHEDULE_SETTING), has_backups, "{binding}");
        env.assert_succeeds_with(
            &["validate", env.path(RECIPE).to_str().unwrap(), env.path(BINDING).to_str().unwrap()],
            "admitted",
        );
    }
}

#[test]
fn init_gives_an_rudp_service_an_rudp_endpoint() {
    let recipe = r#"
schema = "gamecult.idunn.target_declaration.v1"
target = "app"
artifacts = [{ id = "mesh", source_kind = "worktree-tree", source = "mesh", destination = "mesh", executable = true }]
service = { executable_artifact = "mesh", transport = "rudp", route_required = true, health.contract = "mesh.v1" }
"#;
    let env = TestEnv::with_files(&[("mesh", ""), ("deployment/idunn/recipe.toml", recipe)]);
    env.init(&[]);
    let binding = env.read(BINDING);
    assert!(binding.contains(&format!("route.stable_endpoint = \"rudp://{}\"", env.service_address)), "{binding}");
}

#[test]
fn init_asks_for_an_unknown_command_and_overwrites_nothing() {
    let env = TestEnv::with_files(&[("my \"tool\".rb", "")]);
    let origin = env.path("origin");
    let init = ["init", origin.to_str().unwrap()];
    env.assert_fails_with(&init, "give the command");
    assert!(!env.path(RECIPE).exists());
    env.init(&["--recipe-only", "--", "true"]);
    assert!(!env.path(BINDING).exists());
    fs::remove_file(env.path(RECIPE)).unwrap();
    assert!(env.init(&["--", "ruby", "my \"tool\".rb"]).contains(r#"["ruby", "${APP_DIRECTORY}/my \"tool\".rb"]"#));
    env.assert_fails_with(&init, "app.toml exists");
}

#[test]
fn validation_names_the_cause() {
    let env = TestEnv::with_files(&[("app.py", "")]);
    env.init(&[]);
    let [recipe_path, binding_path, origin_path] =
        [RECIPE, BINDING, "origin"].map(|file| env.path(file).display().to_string());
    for (file, old, new, cause) in [
        (BINDING, "target = ", "target =\u{a0}", ":2:9: found a no-break space"),
        (BINDING, "\"app\"", "\u{201c}app\u{201d}", "typographic quote"),
        (BINDING, "http://127.0.0.1", "https://app.test", "route.public_url"),
        (BINDING, &origin_path, "git@git.test:app.git", "ssh_key_file: is missing"),
        (BINDING, &origin_path, "git@-option:app.git", "repository.origin: expected"),
        (BINDING, "enforce_lease = true", "environment.PORT = '1'", "is set by the supervisor"),
        (RECIPE, "[program]", "[program]\ntransport = 'udp'", "does not proxy UDP"),
        (RECIPE, "[program]", "[program]\nsecret_values = ['KEY']", "`KEY` is not in the binding"),
        (RECIPE, "[program]", "[program]\nbuild = [[]]", "program.build.0: must begin"),
    ] {
        let original = env.read(file);
        env.edit(file, old, new);
        env.assert_fails_with(&["validate", &recipe_path, &binding_path], cause);
        fs::write(env.path(file), original).unwrap();
    }
}

#[test]
fn init_reports_published_files_and_survives_a_closed_stdout() {
    let env = TestEnv::with_files(&[("index.html", "")]);
    let (_, closed_pipe) = std::io::pipe().unwrap();
    env.command(&["init", "--target=app"]).arg(env.path("origin")).stdout(closed_pipe).status().unwrap();
    fs::remove_file(env.path(BINDING)).unwrap();
    let output = env.init(&[]);
    assert!(output.contains("including hidden files") && output.contains("current/www"), "{output}");
}
