//! A real `docker-registry` on the loopback interface, with TLS and a password.

use crate::kubectl::Kubectl;
use crate::program;
use crate::wait::{WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use tempfile::TempDir;

const TOOL_TIMEOUT: Duration = Duration::from_secs(600);

/// A running registry. Dropping it stops the process and deletes its files.
#[derive(Debug)]
pub struct Registry {
    child: Child,
    address: String,
    directory: TempDir,
}

impl Registry {
    /// The only user.
    pub const USER: &str = "tester";
    /// The user's password.
    pub const PASSWORD: &str = "registry-test-password";

    /// Starts a registry that serves HTTPS with a CA of its own.
    pub fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let openssl_req = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
        run_tool(directory.path(), &format!("{openssl_req} -subj /CN=test-ca -keyout ca.key -out ca.pem"), &[])?;
        run_tool(
            directory.path(),
            &format!("{openssl_req} -subj /CN=localhost -CA ca.pem -CAkey ca.key -keyout tls.key -out tls.pem"),
            &["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"],
        )?;
        Self::launch(directory, &json!({"certificate": "tls.pem", "key": "tls.key"}), &password_auth())
    }

    /// Starts a registry that serves plain HTTP.
    pub fn start_insecure() -> Result<Self> {
        Self::launch(tempfile::tempdir()?, &json!({}), &password_auth())
    }

    /// Starts a registry that serves plain HTTP, and needs no password.
    pub fn start_public() -> Result<Self> {
        Self::launch(tempfile::tempdir()?, &json!({}), &json!({}))
    }

    fn launch(directory: TempDir, tls: &Value, auth: &Value) -> Result<Self> {
        let path = directory.path();
        run_tool(path, "htpasswd -Bbc htpasswd", &[Self::USER, Self::PASSWORD])?;
        let config = json!({
            "version": "0.1",
            "storage": {"filesystem": {"rootdirectory": path.join("data")}},
            "auth": auth,
            "http": {"addr": "127.0.0.1:0", "tls": tls},
        });
        fs::write(path.join("config.yaml"), config.to_string())?;
        let log = File::options().create(true).append(true).open(path.join("log"))?;
        let mut command = Command::new("docker-registry");
        command.args(["serve", "config.yaml"]).current_dir(path).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().context("cannot start docker-registry")?;
        let mut registry = Self { child, address: String::new(), directory };
        let listening_pattern = regex::Regex::new(r"listening on 127\.0\.0\.1:(\d+)\D")?;
        until("the registry", WAIT_TIMEOUT, || {
            let log = registry.log()?;
            ensure!(registry.child.try_wait()?.is_none(), "docker-registry exited: {log}");
            registry.address = listening_pattern
                .captures(&log)
                .map(|captures| format!("localhost:{}", &captures[1]))
                .unwrap_or_default();
            Ok(!registry.address.is_empty())
        })?;
        Ok(registry)
    }

    /// `localhost:<port>`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The flag that makes `serve` trust this registry.
    pub fn serve_flag(&self) -> String {
        match self.directory.path().join("ca.pem") {
            ca if ca.exists() => format!("--registry-ca={}={}", self.address, ca.display()),
            _ => format!("--insecure-registry={}", self.address),
        }
    }

    /// Creates a pull secret for this registry.
    pub fn create_secret(&self, kubectl: &Kubectl, name: &str) -> Result<()> {
        let credentials = ["--docker-username", Self::USER, "--docker-password", Self::PASSWORD];
        kubectl.run_ok(
            &[&["create", "secret", "docker-registry", name, "--docker-server", &self.address], &credentials[..]]
                .concat(),
        )
    }

    /// Pushes uncompressed tar files as the gzip layers of `name` (`repository:tag`) and returns the full name.
    /// `config` has keys such as `Entrypoint`, `Env` and `User`.
    pub fn push(&self, name: &str, layers: &[&Path], config: &Value) -> Result<String> {
        self.push_compressed(name, layers, config, "gzip")
    }

    /// Like [`Registry::push`], with `gzip` or `zstd` as the compression.
    pub fn push_compressed(&self, name: &str, layers: &[&Path], config: &Value, compression: &str) -> Result<String> {
        let source_dir = tempfile::tempdir_in(self.directory.path())?;
        let source_dir = source_dir.path();
        // Adds a file to the source directory under its digest, and returns its OCI descriptor.
        let add_blob = |file: &Path, media_type: &str| -> Result<Value> {
            let file = file.canonicalize()?;
            let digest_output = run_tool(source_dir, "openssl dgst -sha256 -r", &[&file.to_string_lossy()])?;
            let hex = digest_output.get(..64).context("openssl printed no digest")?;
            std::os::unix::fs::symlink(&file, source_dir.join(hex))?;
            let media_type = format!("application/vnd.oci.image.{media_type}");
            Ok(json!({"mediaType": media_type, "digest": format!("sha256:{hex}"), "size": file.metadata()?.len()}))
        };
        let layers = layers.iter().map(|layer| add_blob(layer, "layer.v1.tar")).collect::<Result<Vec<_>>>()?;
        let diff_ids: Vec<_> = layers.iter().map(|layer| &layer["digest"]).collect();
        let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
        let image_config = json!({"architecture": "amd64", "os": "linux", "config": config, "rootfs": rootfs});
        fs::write(source_dir.join("config"), image_config.to_string())?;
        let config = add_blob(&source_dir.join("config"), "config.v1+json")?;
        fs::write(
            source_dir.join("manifest.json"),
            json!({"schemaVersion": 2, "config": config, "layers": layers}).to_string(),
        )?;
        let image = format!("{}/{name}", self.address);
        let options = [
            "--dest-creds",
            &credentials(),
            "--dest-compress-format",
            compression,
            "dir:.",
            &format!("docker://{image}"),
        ];
        run_tool(
            source_dir,
            "skopeo --insecure-policy copy --dest-tls-verify=false --dest-compress-level=1",
            &options,
        )?;
        Ok(image)
    }

    /// Writes a pushed image to a file in the format of `docker save`, under another name.
    pub fn save(&self, image: &str, file: &Path, name: &str) -> Result<()> {
        let (from, to) = (format!("docker://{image}"), format!("docker-archive:{}:{name}", file.display()));
        let command = "skopeo --insecure-policy copy --src-tls-verify=false --src-creds";
        run_tool(self.directory.path(), command, &[&credentials(), &from, &to]).map(drop)
    }

    /// The file in which the registry stores the top layer of a pushed image.
    pub fn top_layer_file(&self, image: &str) -> Result<PathBuf> {
        let command = "skopeo inspect --raw --tls-verify=false --creds";
        let manifest: Value = serde_json::from_str(&run_tool(
            self.directory.path(),
            command,
            &[&credentials(), &format!("docker://{image}")],
        )?)?;
        let hex =
            manifest["layers"].as_array().and_then(|layers| layers.last()?["digest"].as_str()?.strip_prefix("sha256:"));
        let hex = hex.context("the image has no layer")?;
        Ok(self.directory.path().join(format!("data/docker/registry/v2/blobs/sha256/{}/{hex}/data", &hex[..2])))
    }

    /// The number of `GET` requests for layers and image configurations that the server and its nodes have sent.
    pub fn blob_downloads(&self) -> Result<usize> {
        self.requests("GET", "/blobs/")
    }

    /// Counts the requests from the server and its nodes whose access log line has this method and contains `text`.
    pub fn requests(&self, method: &str, text: &str) -> Result<usize> {
        // The `socialweb-` user agent excludes the requests of skopeo.
        let patterns = [&format!("\"{method} /v2/"), text, "\"socialweb-"];
        Ok(self.log()?.lines().filter(|line| patterns.iter().all(|pattern| line.contains(pattern))).count())
    }

    fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.directory.path().join("log"))?)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn password_auth() -> Value {
    json!({"htpasswd": {"realm": "test", "path": "htpasswd"}})
}

fn credentials() -> String {
    format!("{}:{}", Registry::USER, Registry::PASSWORD)
}

/// Runs `command`, split at spaces, with further arguments.
fn run_tool(directory: &Path, command: &str, arguments: &[&str]) -> Result<String> {
    let mut words = command.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    program::run(command.args(words).args(arguments).current_dir(directory), b"", TOOL_TIMEOUT)?.ok()
}
