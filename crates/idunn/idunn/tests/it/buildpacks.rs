//! Projects in the form that Dokku and Heroku take: `idunn init` translates or names what they declare.
//!
//! The long tests deploy real frameworks from Debian's packages, which `cargo xtask test --all` installs. In each project,
//! `POST /jars` stores a record and `GET /jars` returns their number.

use crate::app::{PYTHON_APP, RECIPE};
use crate::test_env::TestEnv;
use std::fs;

/// Returns the recipe and the notes for a project.
fn init_output(files: &[(&str, &str)]) -> String {
    let env = TestEnv::with_files(files);
    let (code, output) = env.run(&["init", "--target=app", "--recipe-only", env.path("origin").to_str().unwrap()]);
    assert_eq!(code, 0, "{output}");
    output
}

#[track_caller]
fn assert_contains_all(output: &str, expected: &[&str]) {
    for text in expected {
        assert!(output.contains(text), "{text} is not in:\n{output}");
    }
}

#[test]
fn init_translates_or_names_each_part_of_app_json() {
    let manifest = r#"{
        "name": "jars",
        "scripts": {"dokku": {"predeploy": "node migrate.js", "postdeploy": "a"}, "postdeploy": "b"},
        "cron": [{"command": "node clean.js", "schedule": "@daily"}, {"command": "a", "schedule": "often"}],
        "healthchecks": {"web": [{"type": "startup", "path": "/ready", "attempts": 3}, {"path": "/live"}], "mail": []},
        "env": {"FRUIT": {"value": "plum"}, "KEY": {"generator": "secret"}, "PORT": "80", "NODE_ENV": "test"},
        "formation": {}, "addons": [], "unknown": 1
    }"#;
    let output = init_output(&[("app.json", manifest), ("Procfile", "web: node a.js\nrelease: node seed.js")]);
    assert_contains_all(
        &output,
        &[
            r#"before_release = ["sh", "-c", "node migrate.js && node seed.js"]"#,
            r#"jobs.cron-1 = { schedule = "@daily", command = ["node", "clean.js"] }"#,
            r#"health.http = "/ready""#,
            r#"environment = { FRUIT = "plum", NODE_ENV = "production" }"#,
            r#"required_environment = ["KEY"]"#,
        ],
    );
    let mut omitted: Vec<&str> = output
        .lines()
        .filter_map(|line| line.strip_prefix("note: the recipe leaves out `")?.split('`').next())
        .collect();
    omitted.sort_unstable();
    assert_eq!(
        omitted.join(" "),
        "addons cron.1 env.NODE_ENV env.PORT formation healthchecks.mail healthchecks.web.0.attempts healthchecks.web.1 \
         scripts.dokku.postdeploy scripts.postdeploy unknown"
    );
}

#[test]
fn init_runs_or_names_each_script_and_engine_of_a_package() {
    let package = r#"{"engines": {"node": "22.x"}, "scripts": {"heroku-prebuild": "a", "postinstall": "b", "build": "c",
        "heroku-postbuild": "npm run css", "css": "d", "prestart": "e", "start": "node a.js", "seed": "f"}}"#;
    assert_contains_all(
        &init_output(&[("package.json", package), (".nvmrc", "22")]),
        &[
            r#"[["npm", "run", "heroku-prebuild"], ["npm", "install"], ["npm", "run", "heroku-postbuild"]]"#,
            r#"command = ["npm", "start""#,
            "scripts of package.json: build, seed. ",
            r#"`engines.node` of package.json, which asks for "22.x""#,
            "leaves out .nvmrc",
        ],
    );
}

#[test]
fn init_finds_the_usual_layouts_and_their_writable_directories() {
    let pyproject = ("pyproject.toml", "[project]\ndependencies = ['flask']");
    let flask = "app = Flask(__name__)";
    let go_module = ("go.mod", "module a.test/gob/v2\n");
    for (files, expected) in [
        (
            &[pyproject, ("src/shop/__init__.py", flask)][..],
            &[r#""shop:app"]"#, "${APP_DIRECTORY}/src:", r#"state_directories = ["src/instance"]"#][..],
        ),
        (
            &[pyproject, ("shop/app.py", flask), ("migrations/alembic.ini", "")],
            &[r#""--app", "shop.app:app", "db", "upgrade""#, r#"state_directories = ["instance"]"#],
        ),
        (&[pyproject, ("src/shop/__main__.py", "")], &[r#"command = ["python3", "-m", "shop"]"#]),
        (&[("package.json", "{}"), ("src/server.js", "")], &[r#"["node", "${APP_DIRECTORY}/src/server.js"]"#]),
        (
            &[("Procfile", "web: node a.js"), (".gitignore", "uploads/"), ("sessions/.keep", ""), ("data/prices", "")],
            &[r#"state_directories = ["sessions", "uploads"]"#],
        ),
        (&[go_module, ("main.go", "package main"), ("Procfile", "web: ./gob")], &[r#""-o", "gob", "."]"#]),
        (
            &[go_module, ("cmd/mail/main.go", "package main"), ("cmd/server/main.go", "package main")],
            &[r#""bin/mail", "./cmd/mail"]"#, r#"command = ["${APP_DIRECTORY}/bin/server"]"#],
        ),
        (
            &[("Gemfile", "gem 'puma'"), ("config.ru", "")],
            &[r#"command = ["bundle", "exec", "puma""#, r#"RACK_ENV = "production""#],
        ),
        (
            &[("Gemfile", ""), ("config.ru", ""), ("config/application.rb", ""), ("bin/rails", "")],
            &[r#"state_directories = ["storage"]"#, r#"scratch_directories = ["tmp", "log"]"#],
        ),
        (
            &[("public/index.php", ""), ("artisan", ""), ("Procfile", "web: vendor/bin/heroku-php-apache2 public/")],
            &[r#"command = ["php", "-S""#, r#"["storage", ".php-sessions"]"#, "leaves out the Procfile's `web` line"],
        ),
    ] {
        assert_contains_all(&init_output(files), expected);
    }
}

#[test]
fn a_deployment_warns_until_the_recipe_records_a_changed_procfile() {
    let env = TestEnv::with_app(&[("app.py", ""), ("Procfile", "web: python -m http.server -b $HOST $PORT\n")], &[]);
    assert!(!env.deploy_app().contains("Procfile"));
    env.append("origin/Procfile", "release: false");
    env.commit();
    let output = env.deploy_app();
    assert!(output.contains("warning: Procfile changed"), "{output}");
    let (_, findings) = env.run(&["doctor"]);
    assert!(findings.contains("Procfile changed"), "{findings}");

    let comments: Vec<&str> = output.split('`').filter(|text| text.starts_with("# reviewed: ")).collect();
    env.edit(RECIPE, comments[0], comments[1]);
    env.commit();
    assert!(!env.deploy_app().contains("Procfile"));
}

#[test]
fn a_deployment_warns_about_a_file_that_is_not_in_the_release() {
    let env = TestEnv::with_app(&[("public/index.html", "")], &[]);
    fs::write(env.path("origin/package.json"), r#"{"scripts": {"build": "make"}}"#).unwrap();
    env.commit();
    env.assert_succeeds_with(&["up", "app"], "add the line `# reviewed: package.json ");
}

#[test]
fn an_import_refuses_references_and_changes_nothing() {
    let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
    env.init(&[]);
    fs::write(env.path("secrets"), "FRUIT=plum\nSECRET_KEY_BASE=$SECRET_KEY_BASE\n").unwrap();
    env.assert_fails_with(
        &["env", "import", "app", env.path("secrets").to_str().unwrap()],
        "line 2: the value only refers",
    );
    assert_eq!(env.run_ok(&["env", "list", "app"]), "");
}

mod long {
    use super::*;
    use crate::web::run_in;
    use std::path::Path;
    use test_support::skip;

    const SINATRA: &str = r#"
require 'sinatra'
file = File.join(ENV['STATE_DIRECTORY'], 'jars')
post('/jars') { File.write(file, "plum\n", mode: 'a'); 201 }
get('/jars') { File.readlines(file).size.to_s }
get('/error') { raise 'private detail' }
"#;

    const EXPRESS: &str = r"
const express = require('express'), fs = require('fs'), app = express();
app.use(express.static('public'));
app.get('/ready', (request, response) => response.send(process.env.NODE_ENV));
app.post('/jars', (request, response) => {
  fs.appendFileSync('data/tables/jars', 'x');
  response.sendStatus(201);
});
app.get('/jars', (request, response) => response.send(String(fs.statSync('data/tables/jars').size)));
app.listen(process.env.PORT, process.env.HOST);
";

    const EXPRESS_MANIFEST: &str = r#"{
  "env": {"NODE_PATH": "/usr/share/nodejs"},
  "scripts": {"dokku": {"predeploy": "node migrate.js"}},
  "cron": [{"command": "touch data/cleaned", "schedule": "@every 1s"}],
  "healthchecks": {"web": [{"type": "startup", "path": "/ready"}]}
}"#;

    const FLASK: &str = r#"
from flask import Flask
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy
app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite:///blog.db"
db = SQLAlchemy(app)
Migrate(app, db)
class Jar(db.Model):
    id = db.Column(db.Integer, primary_key=True)
@app.post("/jars")
def store():
    db.session.add(Jar())
    db.session.commit()
    return "", 201
@app.get("/jars")
def count():
    return str(Jar.query.count())
"#;

    const GO: &str = r#"
package main

import ("fmt"; "net/http"; "os")

func main() {
    file := os.Getenv("STATE_DIRECTORY") + "/jars"
    http.HandleFunc("/jars", func(response http.ResponseWriter, request *http.Request) {
        jars, _ := os.ReadFile(file)
        if request.Method != "POST" {
            fmt.Fprint(response, len(jars))
        } else if os.WriteFile(file, append(jars, 'x'), 0o600) == nil {
            response.WriteHeader(201)
        }
    })
    panic(http.ListenAndServe(os.Getenv("HOST")+":"+os.Getenv("PORT"), nil))
}
"#;

    const FASTAPI: &str = r#"
import pathlib, sqlite3
from fastapi import FastAPI
from fastapi.staticfiles import StaticFiles
app = FastAPI()
app.mount("/static", StaticFiles(directory=pathlib.Path(__file__).parent / "static"))
db = sqlite3.connect("jars.db", isolation_level=None)
db.execute("create table if not exists jars(id integer primary key)")
@app.post("/jars", status_code=201)
async def store():
    db.execute("insert into jars values(null)")
@app.get("/jars")
async def count():
    return db.execute("select count(*) from jars").fetchone()[0]
"#;

    /// Keeps npm from asking its registry for a newer version of itself.
    const NPM_SETTINGS: (&str, &str) = (".npmrc", "update-notifier=false\n");

    fn has_python_package(name: &str) -> bool {
        Path::new("/usr/lib/python3/dist-packages").join(name).is_dir()
    }

    /// Deploys a project as generated, and then another commit.
    fn check_records_survive(env: &TestEnv) {
        env.init(&[]);
        env.first_deployment();
        assert_eq!(env.http_status("POST", "/jars", ""), 201);
        env.append("origin/notes", "second release");
        env.commit();
        let output = env.deploy_app();
        assert!(!output.contains("# reviewed"), "{output}");
        assert_eq!(env.get("/jars"), "1");
        assert_eq!(env.http_status("POST", "/jars", ""), 201);
        assert_eq!(env.get("/jars"), "2");
    }

    #[test]
    fn sinatra_runs_in_production_mode() {
        if !["/usr/bin/puma", "/usr/bin/bundle"].iter().all(|path| Path::new(path).exists()) {
            skip!("needs puma, ruby-bundler and ruby-sinatra");
        }
        let env = TestEnv::with_files(&[
            ("Gemfile", "gem 'sinatra'\ngem 'puma'\n"),
            ("Procfile", "web: bundle exec puma -b tcp://$HOST:$PORT\n"),
            ("config.ru", "require './app'\nrun Sinatra::Application\n"),
            ("app.rb", SINATRA),
        ]);
        check_records_survive(&env);
        let (status, page) = env.http("GET", "/error", "").unwrap();
        assert!(status == 500 && !page.contains("private detail"), "{page}");
    }

    #[test]
    fn express_follows_app_json_and_the_buildpacks_scripts() {
        if !Path::new("/usr/share/nodejs/express").exists() {
            skip!("needs node-express");
        }
        let package = r#"{"engines": {"node": "22.x"},
            "scripts": {"start": "node server.js", "heroku-postbuild": "mkdir public && cp site.css public"}}"#;
        let env = TestEnv::with_files(&[
            ("package.json", package),
            ("app.json", EXPRESS_MANIFEST),
            ("server.js", EXPRESS),
            ("migrate.js", "require('fs').mkdirSync('data/tables', {recursive: true});"),
            ("site.css", "body {}"),
            (".gitignore", "data/\n"),
            NPM_SETTINGS,
        ]);
        check_records_survive(&env);
        assert_eq!([env.get("/site.css"), env.get("/ready")], ["body {}", "production"]);
        env.wait_for_output(&["run", "app", "--", "ls", "data/"], "cleaned");
    }

    #[test]
    fn flask_migrates_and_writes_its_instance_folder() {
        if !has_python_package("flask_migrate") {
            skip!("needs python3-flask-migrate");
        }
        let env = TestEnv::with_files(&[
            ("app.py", FLASK),
            ("Procfile", "web: gunicorn app:app\nrelease: flask db upgrade\n"),
            (".gitignore", "instance/\n"),
        ]);
        for command in ["init", "migrate"] {
            run_in(&env.path("origin"), &format!("/usr/bin/python3 -B -m flask db {command}"));
        }
        check_records_survive(&env);
        assert!(env.path("srv/app/state/instance/blog.db").is_file());
    }

    #[test]
    fn go_builds_the_program_that_the_procfile_names() {
        if !["/usr/bin/go", "/usr/local/go/bin/go"].iter().any(|path| Path::new(path).exists()) {
            skip!("needs golang-go");
        }
        check_records_survive(&TestEnv::with_files(&[
            ("go.mod", "module example.test/gob\n\ngo 1.19\n"),
            ("main.go", GO),
            ("Procfile", "web: bin/gob\n"),
        ]));
    }

    #[test]
    fn fastapi_gets_the_assets_that_a_package_builds() {
        if !has_python_package("fastapi") || !has_python_package("uvicorn") {
            skip!("needs python3-fastapi and python3-uvicorn");
        }
        let env = TestEnv::with_files(&[
            ("app/main.py", FASTAPI),
            ("requirements.txt", "# The host provides fastapi and uvicorn.\n--no-index\n"),
            ("package.json", r#"{"scripts": {"build": "mkdir app/static && cp site.css app/static"}}"#),
            ("site.css", "body {}"),
            NPM_SETTINGS,
        ]);
        check_records_survive(&env);
        assert_eq!(env.get("/static/site.css"), "body {}");
    }

    #[test]
    fn php_keeps_its_sessions() {
        if !Path::new("/usr/bin/php").exists() {
            skip!("needs php-cli");
        }
        let page = "<?php session_id('visitor'); session_start(); $_SESSION['jars'] ??= 0;
            if ($_SERVER['REQUEST_METHOD'] == 'POST') { $_SESSION['jars']++; http_response_code(201); }
            echo $_SESSION['jars'];";
        check_records_survive(&TestEnv::with_files(&[("public/index.php", page)]));
    }
}
