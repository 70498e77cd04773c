//! These tests run the real Compose, which `cargo xtask test` adds to `PATH`.

use super::*;
use deploy::project::{MAX_FILE_BYTES, Mount, Service};
use serde_json::json;
use std::fs;

/// The directory of a project.
pub(crate) struct Fixture(tempfile::TempDir);

impl Fixture {
    pub(crate) fn new() -> Option<Self> {
        let directory = test_support::tempdir();
        if Compose::find(directory.path(), &[]).is_err() {
            test_support::skip!("needs Compose");
        }
        Some(Self(directory))
    }

    pub(crate) fn write(&self, name: &str, content: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    fn project(&self, yaml: &str) -> Result<Translation> {
        read(&self.write("compose.yaml", yaml), Some("shop"), &[], None)
    }

    /// Returns the service with these keys, and the warnings.
    pub(crate) fn service(&self, keys: &str) -> Result<(Service, String)> {
        let mut translation = self.project(&format!("services: {{web: {{{keys}}}}}"))?;
        Ok((translation.project.services.remove(0), translation.warnings.join("\n")))
    }
}

fn refusal<T>(result: Result<T>) -> String {
    format!("{:#}", result.err().expect("a refusal"))
}

#[test]
fn names_become_valid() {
    for (name, expected) in
        [("My_web.1", Some("my-web-1")), ("_2048", Some("app-2048")), ("a:b", Some("a-b")), ("_", None)]
    {
        assert_eq!(app_name(name).as_deref(), expected);
    }
}

#[test]
fn only_paths_are_projects() {
    for (argument, expected) in
        [("a.yml", true), ("a/b.YAML", true), ("app:1.yaml", false), ("app", false), ("./src", false)]
    {
        assert_eq!(find(argument).is_some(), expected, "{argument}");
    }
}

#[test]
fn the_reference_lists_the_keys_without_a_translation() {
    let reference = include_str!("../../../../../docs/reference/compose.md");
    let lists = keys::IGNORED.iter().chain(&keys::REFUSED).map(|(keys, _)| *keys).chain([keys::HARMLESS]);
    for key in lists.flat_map(|list| list.split(' ')) {
        assert!(reference.contains(&format!("`{}`", key.rsplit('.').next().unwrap())), "{key}");
    }
}

#[test]
fn keys_are_translated() {
    let Some(fixture) = Fixture::new() else { return };
    for (keys, expected) in [
        ("command: echo $$A", json!({"entrypoint": [], "arguments": ["echo", "$A"]})),
        ("entrypoint: '', command: [a, '1']", json!({"entrypoint": ["a", "1"], "arguments": []})),
        ("environment: [UNSET_, 'B=${UNSET_:-}']", json!({"variables": {"UNSET_": null, "B": ""}})),
        ("mem_limit: 1g, cpus: 0.1, scale: 2", json!({"limits": {"memoryMiB": 1024, "cpuMillis": 100}, "replicas": 2})),
        ("stop_signal: int, stop_grace_period: 90s", json!({"stopSignal": "SIGINT", "stopGraceSeconds": 90})),
        ("cap_add: [cap_chown], group_add: [5]", json!({"addedCapabilities": ["CHOWN"], "groups": [5]})),
        ("security_opt: ['no-new-privileges:true'], privileged: false", json!({"noNewPrivileges": true})),
        ("extra_hosts: ['a=[::1]'], hostname: h", json!({"extraHosts": {"a": "::1"}, "aliases": ["h"]})),
        ("tmpfs: '/a:size=10m'", json!({"mounts": {"/a": {"memory": {"sizeMiB": 10}}}})),
        ("x-socialweb: {once: true}, labels: [a=b], x-a: 1", json!({"runsOnce": true})),
        ("x-socialweb: {release_command: a b}", json!({"releaseCommand": ["/bin/sh", "-c", "a b"]})),
        ("healthcheck: {disable: true}", json!({"healthCheck": deploy::HealthCheck::default()})),
        (
            "healthcheck: {test: [CMD, a], interval: 1500ms, timeout: 0s, retries: 2}",
            json!({"healthCheck": {"command": ["a"], "intervalSeconds": 2, "timeoutSeconds": null, "retries": 2}}),
        ),
    ] {
        let (service, warnings) = fixture.service(&format!("image: app, {keys}")).unwrap();
        assert_eq!(warnings, "", "{keys}");
        for (field, value) in expected.as_object().unwrap() {
            assert_eq!(json!(service)[field], *value, "{keys}");
        }
    }
}

#[test]
fn text_is_unchanged() {
    let Some(fixture) = Fixture::new() else { return };
    let words = ["\n a\nb", " a\nb\n\n", "\ta\nb", "a: |\n  b\n", "a - |", "|", "~", "1.10", &"a: | ".repeat(99)];
    let (service, _) = fixture.service(&format!("image: app, command: {}", json!(words))).unwrap();
    assert_eq!(service.arguments, words);
}

#[test]
fn services_refer_to_each_other() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.write(".env", "TOKEN_='a\n$b'");
    let yaml = "
services:
  My_db:
    image: postgres
    volumes: ['rows:/rows']
    secrets: [token]
    x-socialweb: {image_volumes: []}
  base: {build: ./base, scale: 0}
  migrate: {image: 'shop:latest', volumes: ['./media/a:/a:ro']}
  web_1:
    image: shop
    build: {context: ., args: [A=--b], ssh: [default], additional_contexts: {base: 'service:base'}}
    links: ['My_db:sql']
    volumes: ['./media:/m']
    environment: {URL: local}
    depends_on: {migrate: {condition: service_completed_successfully}, base: {condition: service_started}}
    x-socialweb: {url: 80, url_variables: {URL: web_1/api}}
volumes: {rows: {x-socialweb: {size: 2Gi}}}
secrets: {token: {environment: TOKEN_}}";
    let Translation { project, origins, .. } = fixture.project(yaml).unwrap();
    let [db, migrate, web] = &project.services[..] else { panic!("expected three services") };
    assert_eq!(json!([db.name, db.aliases, db.image.reference]), json!(["my-db", ["my_db", "sql"], "postgres"]));
    assert_eq!(
        json!(db.mounts["/rows"])["volume"],
        json!({"name": "rows", "subPath": null, "sizeMiB": 2048, "readOnly": false})
    );
    assert_eq!(
        json!(db.mounts["/run/secrets/token"])["file"],
        json!({"content": "YQokYg==", "mode": 0o644, "isSecret": true})
    );
    assert_eq!(
        json!(migrate.mounts["/a"])["volume"],
        json!({"name": "./media", "subPath": "a", "sizeMiB": null, "readOnly": true})
    );
    assert!(migrate.runs_once && web.variables.is_empty());
    assert_eq!(json!([web.depends_on, web.url_variables]), json!([["migrate", "my-db"], {"URL": "web-1/api"}]));
    let [Origin::Build(first), Origin::Build(second)] = Vec::from_iter(origins.values())[..] else {
        panic!("expected two builds")
    };
    assert!(first == second && first.bases["base"].context.ends_with("base"));
    assert_eq!(first.flags, ["--build-arg=A=--b", "--ssh=default"]);
}

#[test]
fn only_http_services_get_a_url() {
    let Some(fixture) = Fixture::new() else { return };
    for (keys, has_url, port, warning) in [
        ("image: nginx, ports: ['8090:80']", true, Some(80), ""),
        ("image: registry.test/app, ports: [9229, 3000]", true, Some(3000), "port 9229"),
        ("image: app, ports: ['127.0.0.1:80:80']", false, Some(80), "loopback"),
        ("image: app, ports: [80/udp]", false, None, "only TCP"),
        ("image: app, ports: [9229]", false, None, "usual HTTP port"),
        ("image: app, ports: [8001, 6379]", false, Some(6379), "data store"),
        ("image: 'adminer:4', ports: [8080]", false, Some(8080), "internal tool"),
        ("image: app, expose: [80, 81]", false, None, ""),
        ("image: adminer, x-socialweb: {url: '${UNSET_:-99}'}", true, Some(99), ""),
        ("image: app, ports: [80], x-socialweb: {url: false}", false, Some(80), ""),
    ] {
        let (service, warnings) = fixture.service(keys).unwrap();
        assert_eq!((service.has_url, service.port), (has_url, port), "{keys}");
        assert!(warnings.contains(warning) && warnings.is_empty() == warning.is_empty(), "{keys}: {warnings}");
    }
}

#[test]
fn a_laptop_and_a_clean_checkout_have_the_same_mounts() {
    let Some(fixture) = Fixture::new() else { return };
    assert!(std::process::Command::new("git").arg("init").arg(fixture.0.path()).output().unwrap().status.success());
    fixture.write(".gitignore", "state/*\n!.keep\ndist\n");
    for name in ["src/main.py", "init/1.sql", "a.conf", "config/a/b", "state/.keep"] {
        fixture.write(name, "x");
    }
    let cases = [
        (".:/app", "image"),
        ("./src:/src", "image"),
        ("./dist:/dist", "image"),
        ("/app/node_modules", "image"),
        ("/app/uploads", "volume"),
        ("./state:/app/state", "volume"),
        ("./my-data:/x", "volume"),
        ("./sql:/var/lib/mysql", "volume"),
        ("./a.conf:/app/a.conf", "file"),
        ("./config:/app/config", "directory"),
        ("./init:/docker-entrypoint-initdb.d", "directory"),
        ("/etc/localtime:/etc/localtime", "null"),
    ];
    let keys = format!("build: ., volumes: {}", json!(cases.map(|(mount, _)| mount)));
    let clean = fixture.service(&keys).unwrap().0.mounts;
    for (mount, kind) in cases {
        let actual = json!(clean.get(mount.rsplit(':').next().unwrap())).to_string();
        assert!(actual.trim_start_matches(['{', '"']).starts_with(kind), "{mount}: {actual}");
    }
    for name in ["state/a", "my-data/a", "sql/ibdata1", "dist/a.js", "config/.DS_Store"] {
        fixture.write(name, "x");
    }
    assert_eq!(fixture.service(&keys).unwrap().0.mounts, clean);

    fixture.write("src/dev.sqlite3", "x");
    assert!(refusal(fixture.service(&keys)).contains("both a database and files in Git"));
    let declared = fixture.service(&format!("{keys}, x-socialweb: {{mounts: {{/src/: image}}}}"));
    assert_eq!(declared.unwrap().0.mounts, clean);
}

#[cfg(unix)]
#[test]
fn mounted_files_are_readable_and_come_from_their_directory() {
    use std::os::unix::fs::{PermissionsExt, symlink};
    let Some(fixture) = Fixture::new() else { return };
    for (name, mode) in [("conf/a/run", 0o700), ("conf/key", 0o600), ("conf/.env", 0o600)] {
        fs::set_permissions(fixture.write(name, "x"), fs::Permissions::from_mode(mode)).unwrap();
    }
    let keys = "image: app, volumes: ['./conf:/conf']";
    let (service, warnings) = fixture.service(keys).unwrap();
    let Mount::Directory(files) = &service.mounts["/conf"] else { panic!("expected a directory") };
    assert_eq!(
        Vec::from_iter(files.iter().map(|(name, file)| (name.as_str(), file.mode))),
        [("a/run", 0o755), ("key", 0o644)]
    );
    assert!(warnings.contains("read-only") && warnings.contains(".env"), "{warnings}");
    symlink("../compose.yaml", fixture.0.path().join("conf/link")).unwrap();
    assert!(refusal(fixture.service(keys)).contains("a link out of the directory"));
}

#[test]
fn all_refusals_are_reported_with_their_services() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.write("large.txt", &"x".repeat(MAX_FILE_BYTES + 1));
    let cases = [
        ("privileged: true", "`privileged` is not supported"),
        ("network_mode: host", "`network_mode` is not supported"),
        ("cap_add: [SYS_ADMIN]", "capability SYS_ADMIN"),
        ("platform: wasi/wasm", "nodes run linux/amd64"),
        ("entrypoint: []", "`entrypoint` is empty"),
        ("x-socialweb: {domain: a}", "x-socialweb.domain is unknown"),
        ("x-socialweb: {domains: [a.test]}", "needs a URL"),
        ("x-socialweb: {url: true}", "HTTP port, or false"),
        ("x-socialweb: {url_variables: {A: b}}", "an active service"),
        ("x-socialweb: {mounts: {/a: data}}", "path of a bind mount"),
        ("volumes: ['./docker.sock:/a']", "belongs to this host"),
        ("volumes: ['../other:/a']", "outside the project"),
        ("volumes: ['./a.conf:/a']", "missing or empty"),
        ("volumes: ['./a.sqlite:/a']", "single file"),
        ("volumes: ['./large.txt:/a']", "512 KiB"),
    ];
    let mut yaml = String::from("services:\n  a-b: {image: a}\n  a_b: {image: a, environment: [A=$UNSET_]}\n");
    for (index, (keys, _)) in cases.iter().enumerate() {
        yaml.push_str(&format!("  s{index}: {{image: a, {keys}}}\n"));
    }
    let message = refusal(fixture.project(&yaml));
    assert!(
        message.contains("variable UNSET_ is not set") && message.contains("also becomes the app a-b"),
        "{message}"
    );
    for (index, (_, expected)) in cases.iter().enumerate() {
        let service = format!("service s{index}:");
        assert!(
            message.lines().any(|line| line.contains(&service) && line.contains(expected)),
            "{expected}: {message}"
        );
    }
}

#[test]
fn errors_of_compose_contain_no_value() {
    let Some(fixture) = Fixture::new() else { return };
    for dotenv in ["A=\"hunter2", "A$=hunter2", "A=hunter2${", ""] {
        fixture.write(".env", dotenv);
        let message = refusal(fixture.service("image: app, environment: {B: 'hunter2${'}"));
        assert!(message.contains("Compose failed") && !message.contains("hunter2"), "{message}");
    }
    fs::write(fixture.write("app.env", ""), b"A=caf\xe9").unwrap();
    assert!(refusal(fixture.service("image: app, env_file: app.env")).contains("not UTF-8"));
}

#[test]
fn the_override_file_is_merged_only_on_request() {
    let Some(fixture) = Fixture::new() else { return };
    let file =
        fixture.write("compose.yaml", "{name: my_shop, services: {a: {image: a}, b: {image: a, profiles: [b]}}}");
    fixture.write("compose.override.yaml", "services: {c: {image: a}}");
    let directory = find(fixture.0.path().to_str().unwrap()).unwrap();
    let plain = read(&directory, None, &[], None).unwrap();
    assert_eq!((plain.project.name.as_str(), plain.project.services.len()), ("my-shop", 1));
    assert!(plain.warnings[0].starts_with("compose.override.yaml is not merged"));
    let settings = "COMPOSE_PATH_SEPARATOR=,\nCOMPOSE_FILE=compose.yaml,compose.override.yaml\nCOMPOSE_PROFILES=b";
    let env_files = [fixture.write("all.env", settings)];
    assert_eq!(read(&directory, None, &env_files, None).unwrap().project.services.len(), 3);
    assert_eq!(read(&file, None, &env_files, None).unwrap().project.services.len(), 2);
    fixture.write(".env", settings);
    assert_eq!(read(&directory, None, &[], None).unwrap().project.services.len(), 3);
}
