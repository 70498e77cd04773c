//! Tests of web serving: automatic certificates, static sites and files, and the client's address.

use crate::app::{BINDING, PYTHON_APP, RECIPE, exchange};
use crate::nginx::TestNginx;
use crate::test_env::{SITE_RECIPE, TestEnv};
use std::fs;
use std::io::BufReader;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use test_support::{Named, Pebble, PebbleOptions, eventually_blocking};
use test_support::{reserve_ports, stores::Certificates};

/// A certificate authority for which `app.test`, `alias.test` and `old.test` resolve to loopback.
pub(crate) struct TestCa {
    pebble: Pebble,
    /// The port on which it requests the responses to challenges.
    pub(crate) challenge_port: u16,
    _dns: Named,
}

impl TestCa {
    pub(crate) fn start() -> Self {
        let dns = Named::start(&["test"]).unwrap();
        let port = reserve_ports(1);
        for name in ["app.test", "alias.test", "old.test"] {
            dns.set(name, "A", &["127.0.0.1"]).unwrap();
        }
        let options = PebbleOptions { http_port: port, tls_port: port, ..PebbleOptions::default() };
        Self { pebble: Pebble::start(&dns, &options).unwrap(), challenge_port: port, _dns: dns }
    }
}

/// Runs a command line whose arguments contain no spaces, and returns its stdout or stderr.
fn try_run_in(directory: &Path, line: &str) -> Result<String, String> {
    let (program, arguments) = line.split_once(' ').unwrap();
    let output = Command::new(program).args(arguments.split(' ')).current_dir(directory).output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

pub(crate) fn run_in(directory: &Path, line: &str) -> String {
    try_run_in(directory, line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

impl TestEnv {
    /// Starts an nginx that includes the routes that `init` configures.
    pub(crate) fn start_nginx(&mut self) -> TestNginx {
        let routes = self.path("etc/nginx/idunn-routes/http");
        fs::create_dir_all(&routes).unwrap();
        let nginx = TestNginx::including(&routes);
        self.use_nginx(&nginx);
        nginx
    }

    /// Commits the generated files, provisions the target `app` and deploys it.
    pub(crate) fn first_deployment(&self) -> String {
        self.commit();
        self.start_daemon();
        self.provision_ok(&["target", "app", "--yes"]);
        self.deploy_app()
    }

    /// Runs `init` for `https://app.test`, with certificates from `ca`. Returns the start of a `curl` command line,
    /// which ends with that URL.
    pub(crate) fn init_with_https(&self, ca: &TestCa) -> String {
        let port = reserve_ports(1);
        let url = format!("https://app.test:{port}");
        assert!(self.init(&["--public-url", &url, "--acme-directory", &ca.pebble.directory_url()]).contains(&url));
        self.append(BINDING, "route.public_addresses = ['127.0.0.1']");
        self.append(BINDING, &format!("route.redirect_port = {}", ca.challenge_port));
        self.append(BINDING, &format!("route.acme.ca_file = {:?}", ca.pebble.ca_file()));
        let root = ca.pebble.roots_file();
        format!("curl -sS --noproxy * --cacert {} --resolve app.test:{port}:127.0.0.1 {url}", root.display())
    }

    /// Repeats a `curl` command line until it succeeds.
    pub(crate) fn wait_for_https(&self, curl: &str) -> String {
        eventually_blocking("a trusted certificate", || {
            try_run_in(&self.path(""), curl).map_err(|error| error + &self.daemon_log())
        })
    }
}

#[test]
fn a_sites_certificate_is_renewed_and_kept_while_the_authority_is_down() {
    let (mut env, mut ca) = (TestEnv::with_files(&[("index.html", "leaflets")]), TestCa::start());
    let nginx = env.start_nginx();
    let curl = env.init_with_https(&ca);
    env.first_deployment();
    assert_eq!(env.wait_for_https(&curl), "leaflets");
    nginx.wait_for_workers();
    let authority = fs::read_dir(env.path("var/lib/idunn/certificates")).unwrap().next().unwrap().unwrap().path();
    let certificate = || fs::read_to_string(authority.join("app.test.pem")).unwrap();
    let issuer = || run_in(&authority, "openssl x509 -noout -issuer -in app.test.pem");
    // Replaces the stored certificate with one that expires now, and lets the next daemon order at once.
    let age_certificate = || {
        eventually_blocking("the order to end", || match env.daemon_log().contains("installed a new certificate") {
            true => Ok(()),
            false => Err(env.daemon_log()),
        });
        env.kill_daemon();
        fs::write(env.path("daemon.log"), "").unwrap();
        let directory = test_support::tempdir();
        let key = Certificates::generate(directory.path(), &[]).unwrap().key;
        run_in(directory.path(), "openssl req -new -key key.pem -subj /CN=app.test -out request.pem");
        let aged =
            run_in(directory.path(), "openssl x509 -req -in request.pem -CA certificate.pem -CAkey key.pem -days 0");
        fs::write(authority.join("app.test.pem"), aged + &fs::read_to_string(key).unwrap()).unwrap();
        fs::remove_file(authority.join("app.test.attempt")).unwrap();
    };
    let served = || run_in(&env.path(""), &format!("{curl} -o /dev/null -w %{{certs}}"));

    let first = served();
    age_certificate();
    env.start_daemon();
    // `served` fails the test if any request fails during the renewal.
    eventually_blocking("the renewal", || if served() == first { Err(env.daemon_log()) } else { Ok(()) });
    assert!(issuer().contains("Pebble"));
    assert_eq!(fs::read_dir(env.path("var/lib/idunn/acme-challenges")).unwrap().count(), 0);

    age_certificate();
    ca.pebble.stop();
    let before = certificate();
    env.start_daemon();
    env.wait_for_output(&["doctor"], "was not renewed: the request to the certificate authority failed");
    assert_eq!((certificate(), env.wait_for_https(&curl)), (before, "leaflets".to_owned()));
}

#[test]
fn a_maintenance_route_is_withdrawn_when_a_site_takes_its_name() {
    let files = [("app.py", PYTHON_APP), ("pages/index.html", "moved"), ("site.toml", SITE_RECIPE)];
    let mut env = TestEnv::with_files(&files);
    let _nginx = env.start_nginx();
    let port = reserve_ports(2);
    let public_route = format!("route.public_url = 'http://app.test:{port}'\nroute.public_addresses = ['127.0.0.1']");
    env.init(&["--nginx"]);
    env.append(BINDING, &public_route);
    env.first_deployment();
    env.start_daemon_with_fast_monitor();
    env.run_ok(&["down", "app"]);
    let curl = format!("curl -sS --noproxy * -H Host:app.test http://127.0.0.1:{port}");
    eventually_blocking("the maintenance route", || {
        let page = try_run_in(&env.path(""), &curl)?;
        if page.contains("503") { Ok(()) } else { Err(page) }
    });

    env.edit(BINDING, "app.test", "other.test");
    let binding = format!(
        "schema = 'gamecult.idunn.operator_binding.v2'
        target = 'pages'
        repository = {{ origin = '{root}/origin', minimum_revision = '{commit}', recipe_path = 'site.toml' }}
        workload = {{ driver = 'static-release', release_root = '{root}/srv/pages', current_link = '{root}/current' }}
        brakes = {{ deployment_store = '{root}/brakes/deployment.cc', lifecycle_store = '{root}/brakes/lifecycle.cc' }}
        route.driver = 'nginx-http'
        route.config_path = '{root}/etc/nginx/idunn-routes/http/pages.conf'
        route.stable_endpoint = 'http://127.0.0.1:{stable_port}'
        {public_route}",
        root = env.path("").display(),
        commit = env.commit_notes("site"),
        stable_port = port + 1,
    );
    fs::write(env.binding_path("pages"), binding).unwrap();
    env.run_ok(&["up", "pages"]);
    eventually_blocking("the maintenance route to be withdrawn", || {
        let fragments = fs::read_dir(env.path("etc/nginx/idunn-routes/http")).unwrap().count();
        if fragments == 1 { Ok(()) } else { Err(env.daemon_log()) }
    });
    assert_eq!(run_in(&env.path(""), &curl), "moved");
}

#[test]
fn a_site_has_its_own_error_page_or_a_fallback() {
    let script = "// A script that is worth compressing.\n".repeat(10);
    let files = [("index.html", "front"), ("404.html", "lost"), ("main.mjs", &script), ("help/index.html", "help")];
    let mut env = TestEnv::with_files(&files);
    let _nginx = env.start_nginx();
    env.init(&["--nginx"]);
    env.first_deployment();
    let get = |path| env.http("GET", path, "").unwrap();
    assert_eq!(get("/orders/7"), (404, "lost".to_owned()));
    let head =
        run_in(&env.path(""), &format!("curl -si --noproxy * --compressed http://{}/main.mjs", env.service_address));
    assert!(head.contains("Content-Type: text/javascript") && head.contains("Content-Encoding: gzip"), "{head}");
    env.edit(RECIPE, "static_release.artifact", "static_release.fallback = 'index.html'\nstatic_release.artifact");
    env.commit();
    env.deploy_app();
    for (path, status, body) in [
        ("/orders/7", 200, "front"),
        ("/", 200, "front"),
        ("/help/", 200, "help"),
        ("/old.js", 404, "lost"),
        ("/.git", 404, "lost"),
    ] {
        assert_eq!(get(path), (status, body.to_owned()), "{path}");
    }
}

#[test]
fn doctor_quotes_a_failed_validation() {
    let (mut env, ca) = (TestEnv::with_files(&[("index.html", "")]), TestCa::start());
    let _nginx = env.start_nginx();
    env.init_with_https(&ca);
    env.edit(BINDING, &format!("port = {}", ca.challenge_port), &format!("port = {}", reserve_ports(1)));
    assert!(env.first_deployment().contains("app.test has no trusted certificate yet"));
    env.wait_for_output(&["doctor"], "connection refused");
}

#[test]
fn a_built_site_has_an_address_and_keeps_the_previous_assets() {
    let package = r#"{ "scripts": { "build": "mkdir dist && cp -r index.html .note assets dist/" } }"#;
    let files = [("package.json", package), ("index.html", "stand"), (".note", "hidden"), ("assets/js/1.js", "one")];
    let mut env = TestEnv::with_files(&files);
    let _nginx = env.start_nginx();
    env.init(&["--nginx"]);
    env.first_deployment();
    assert_eq!(env.get("/"), "stand");
    let statuses = |paths: [&str; 3]| paths.map(|path| env.http_status("GET", path, ""));
    assert_eq!(statuses(["/package.json", "/.note", "/missing"]), [404; 3]);
    for (number, expected) in [(2, [200, 200, 404]), (3, [404, 200, 200])] {
        let asset = |number| env.path(&format!("origin/assets/js/{number}.js"));
        fs::rename(asset(number - 1), asset(number)).unwrap();
        env.commit();
        env.deploy_app();
        assert_eq!(statuses(["/assets/js/1.js", "/assets/js/2.js", "/assets/js/3.js"]), expected);
    }
    assert_eq!(env.read("srv/app/current/www/assets/js/2.js"), "one");
    env.run_ok(&["rollback", "app"]);
    assert_eq!(statuses(["/assets/js/1.js", "/assets/js/2.js", "/assets/js/3.js"]), [200, 200, 404]);
    env.provision_ok(&["remove", "app", "--yes"]);
    eventually_blocking("the route to close", || TcpStream::connect(env.service_address).map_or(Ok(()), Err));
}

#[test]
fn the_built_in_proxy_adds_the_clients_address_to_every_request() {
    let server = "require('http').createServer((request, response) => {
        response.setHeader('Seen', request.headers['x-forwarded-for'] + ' ' + request.headers['x-forwarded-proto']);
        response.setHeader('Content-Length', 0);
        response.end();
    }).on('upgrade', (request, socket) => {
        socket.write('HTTP/1.1 101 Switching Protocols\\r\\nConnection: Upgrade\\r\\nUpgrade: websocket\\r\\n\\r\\n');
        socket.pipe(socket);
    }).listen(process.env.PORT, process.env.HOST)";
    let env = TestEnv::with_app(&[("server.js", server)], &["--stateless"]);
    env.deploy_app();
    let curl = format!("curl -si --noproxy * --interface 127.0.0.9 http://{}", env.service_address);
    assert!(run_in(&env.path(""), &curl).contains("Seen: 127.0.0.9 http\r"));
    let mut connection = BufReader::new(TcpStream::connect(env.service_address).unwrap());
    for (header, seen) in [("", "127.0.0.1"), ("X-Forwarded-For: 192.0.2.1\r\n", "192.0.2.1, 127.0.0.1")] {
        let head = exchange(&mut connection, &format!("GET / HTTP/1.1\r\nHost: app\r\n{header}\r\n"));
        assert!(head.contains(&format!("seen: {seen} http\r")), "{head}");
    }
    let head =
        exchange(&mut connection, "GET / HTTP/1.1\r\nHost: app\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
    assert!(head.starts_with("http/1.1 101") && head.contains("connection: upgrade"), "{head}");
    assert_eq!(exchange(&mut connection, "echo\r\n\r\n"), "echo\r\n\r\n");
}

#[test]
fn validation_explains_wrong_web_settings() {
    let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
    env.init(&["--public-url=https://app.test", "--acme-directory=https://ca.test/dir"]);
    let [recipe, binding] = [RECIPE, BINDING].map(|file| env.path(file).display().to_string());
    env.assert_succeeds_with(&["validate", &recipe, &binding], "admitted");
    for (file, old, new, cause) in [
        (BINDING, "https://app.test", "http://app.test", "route.acme: requires a `public_url` that begins"),
        (BINDING, "https://app.test", "https://192.0.2.1", "must have a host name"),
        (BINDING, "https://ca.test", "http://ca.test", "route.acme.directory: expected an `https://`"),
        (BINDING, "acme.directory", "acme.directroy", "directroy"),
        (BINDING, "route.driver", "route.tls_key_file = '/key'\nroute.driver", "cannot be combined with `acme`"),
        (BINDING, "route.driver", "route.redirect_port = 443\nroute.driver", "redirect_port: must differ"),
        (
            BINDING,
            "\"https://app.test\"",
            "['https://a.test', 'https://b.test']",
            "list further host names in `aliases`",
        ),
        (BINDING, "route.driver", "route.aliases = ['a.test; return']\nroute.driver", "expected a host name"),
        (BINDING, "route.driver", "route.redirect_from = ['APP.test']\nroute.driver", "names a host twice"),
        (BINDING, "route.private_port_start", "#", "private_port_start: is missing"),
        (RECIPE, "[program]", "[program]\nstatic_files = { '/a;b' = 'c' }", "as in `/static`"),
        (RECIPE, "[program]", "[program]\nstatic_files = { '/a' = '../c' }", "without `.` or `..`"),
        (RECIPE, "[program]", "[program]\nstatic_files = { '/a' = 'b', '/a/' = 'c' }", "names one path twice"),
    ] {
        let original = env.read(file);
        env.edit(file, old, new);
        env.assert_fails_with(&["validate", &recipe, &binding], cause);
        fs::write(env.path(file), original).unwrap();
    }
}

mod long {
    use super::*;

    #[test]
    fn a_service_has_several_names_and_a_maintenance_page_and_no_other_name_reaches_it() {
        let cookie = "self.send_header('Set-Cookie', 'a' * 40000)\n        self.end_headers()";
        let mut env = TestEnv::with_files(&[("app.py", &PYTHON_APP.replace("self.end_headers()", cookie))]);
        let ca = TestCa::start();
        let _nginx = env.start_nginx();
        let main = env.init_with_https(&ca);
        fs::write(env.path("closed.html"), "back soon").unwrap();
        env.append(BINDING, "route.aliases = ['Alias.test']\nroute.redirect_from = ['old.test']");
        env.append(BINDING, &format!("route.maintenance_page = {:?}", env.path("closed.html")));
        env.first_deployment();
        let [alias, old, unknown] = ["alias.test", "old.test", "other.test"].map(|name| main.replace("app.test", name));
        let request =
            |curl: &str, path: &str| env.wait_for_https(&format!("{curl}{path} -w |%{{http_code}}|%{{redirect_url}}"));
        assert_eq!(request(&main, "/version"), "one|200|");
        assert_eq!(request(&alias, "/IDUNN_HOST_NAMES"), "app.test,alias.test|200|");
        let (_, url) = main.rsplit_once(' ').unwrap();
        assert!(request(&old, "/a?b").ends_with(&format!("|308|{url}/a?b")));
        assert!(request(&unknown, "/version --insecure").ends_with("|421|"));
        let check_default_certificate = || {
            let certificate = env.wait_for_https(&format!("{unknown} --insecure -o /dev/null -w %{{certs}}"));
            let default = env.read("var/lib/idunn/default-certificate.pem");
            let first_line = certificate.lines().skip_while(|line| !line.contains("BEGIN CERTIFICATE")).nth(1).unwrap();
            assert!(default.contains(first_line) && !certificate.contains("app.test"), "{certificate}");
        };
        check_default_certificate();

        let wait_for = |expected: &str| {
            eventually_blocking(expected, || {
                Some(request(&alias, "/version")).filter(|seen| seen == expected).ok_or(env.daemon_log())
            })
        };
        env.run_ok(&["down", "app"]);
        wait_for("back soon|503|");
        assert_eq!(request(&main, "/a -d b"), "back soon|503|");
        assert!(request(&unknown, "/ --insecure").ends_with("|421|"));
        check_default_certificate();
        env.deploy_app();
        assert_eq!(request(&alias, "/version"), "one|200|");
        eventually_blocking("the maintenance route to be withdrawn", || {
            let fragments = fs::read_dir(env.path("etc/nginx/idunn-routes/http")).unwrap().count();
            if fragments == 1 { Ok(()) } else { Err(env.daemon_log()) }
        });
    }
}
