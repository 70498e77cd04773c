//! Runs SeaweedFS, a real S3 server, on loopback.

use crate::{CommandOutput, Tools, WAIT_TIMEOUT, program, until};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;
use test_support::ProcessGuard;

/// The parts of SeaweedFS. Each has an HTTP port and a gRPC port.
const COMPONENTS: [&str; 4] = ["s3", "master", "volume", "filer"];

/// An S3 server with one bucket, which requires signed requests. Its data survives [`Self::stop`]. Dropping it kills
/// the server.
#[derive(Debug)]
pub struct S3Server {
    ip: Ipv4Addr,
    /// The HTTP port and the gRPC port of each of [`COMPONENTS`].
    ports: Vec<[u16; 2]>,
    process: Option<ProcessGuard>,
    directory: TempDir,
}

impl S3Server {
    /// The bucket.
    pub const BUCKET: &str = "backups";
    /// The region for signatures.
    pub const REGION: &str = "us-east-1";
    /// The ID of the only access key.
    pub const ACCESS_KEY_ID: &str = "test-access-key";
    /// That key's secret.
    pub const SECRET_ACCESS_KEY: &str = "test-secret-key";

    /// Starts the server and creates the bucket.
    pub fn start() -> Result<Self> {
        Self::start_on(Ipv4Addr::LOCALHOST)
    }

    /// Like [`Self::start`], with the S3 API on another address of this network namespace.
    pub fn start_on(ip: Ipv4Addr) -> Result<Self> {
        let directory = test_support::tempdir();
        let config = json!({"identities": [{
            "name": "test",
            "credentials": [{"accessKey": Self::ACCESS_KEY_ID, "secretKey": Self::SECRET_ACCESS_KEY}],
            "actions": ["Admin", "Read", "Write", "List", "Tagging"],
        }]});
        fs::write(directory.path().join("s3.json"), config.to_string())?;
        let mut ports = vec![[0; 2]; COMPONENTS.len()];
        ports.as_flattened_mut().fill_with(|| test_support::reserve_ports(1));
        let mut server = Self { ip, ports, process: None, directory };
        server.restart()?;
        Ok(server)
    }

    /// The endpoint's URL, without a trailing slash.
    pub fn endpoint(&self) -> String {
        format!("http://{}:{}", self.ip, self.ports[0][0])
    }

    /// The standard environment variables that configure a client for this server.
    pub fn variables(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", self.endpoint()),
            ("AWS_REGION", Self::REGION.to_owned()),
            ("AWS_ACCESS_KEY_ID", Self::ACCESS_KEY_ID.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", Self::SECRET_ACCESS_KEY.to_owned()),
        ]
    }

    /// Kills the server.
    pub fn stop(&mut self) {
        self.process = None;
        // SeaweedFS has no flag for the location of these sockets.
        for (component, [_, grpc_port]) in COMPONENTS.iter().zip(&self.ports) {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{component}-grpc-{grpc_port}.sock"));
        }
    }

    /// Starts the server on the same ports and data, and waits until it stores objects.
    pub fn restart(&mut self) -> Result<()> {
        self.stop();
        let mut command = weed(self.directory.path())?;
        command.args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=1024"]);
        command.args(["-volume.max=100", "-volume.minFreeSpace=0", "-filer.localSocket=filer.sock"]);
        command.args(["-s3", "-s3.config=s3.json", "-s3.iam=false", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"]);
        command.arg(format!("-s3.ip.bind={}", self.ip));
        for (component, [http_port, grpc_port]) in COMPONENTS.iter().zip(&self.ports) {
            command.args([format!("-{component}.port={http_port}"), format!("-{component}.port.grpc={grpc_port}")]);
        }
        let log_path = self.directory.path().join("log");
        let log = File::create(&log_path)?;
        let mut process = ProcessGuard::spawn(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log));
        until("the S3 server", WAIT_TIMEOUT, || {
            ensure!(process.child().try_wait()?.is_none(), "SeaweedFS has exited");
            // This fails after a restart, when the bucket exists.
            self.request("", &["--request", "PUT"], b"")?;
            Ok(self.put("probe", b"probe").and_then(|()| self.delete("probe")).is_ok())
        })
        .with_context(|| fs::read_to_string(&log_path).unwrap_or_default())?;
        self.process = Some(process);
        Ok(())
    }

    /// Lists the key and the size of each object, up to 10,000.
    pub fn objects(&self) -> Result<Vec<(String, u64)>> {
        let listing = self.request("?list-type=2&max-keys=10000", &[], b"")?.ok()?;
        ensure!(listing.contains("<IsTruncated>false"), "the bucket has too many objects");
        let pattern = regex::Regex::new("<Key>(.*?)</Key>.*?<Size>([0-9]+)</Size>")?;
        pattern.captures_iter(&listing).map(|object| Ok((object[1].to_owned(), object[2].parse()?))).collect()
    }

    /// Downloads an object.
    pub fn get(&self, key: &str) -> Result<Vec<u8>> {
        let file = tempfile::NamedTempFile::new_in(self.directory.path())?;
        self.request(&format!("/{key}"), &["--output", &file.path().to_string_lossy()], b"")?.ok()?;
        Ok(fs::read(file.path())?)
    }

    /// Creates or replaces an object.
    pub fn put(&self, key: &str, content: &[u8]) -> Result<()> {
        self.request(&format!("/{key}"), &["--request", "PUT", "--data-binary", "@-"], content)?.ok().map(drop)
    }

    /// Deletes an object.
    pub fn delete(&self, key: &str) -> Result<()> {
        self.request(&format!("/{key}"), &["--request", "DELETE"], b"")?.ok().map(drop)
    }

    /// Sets a configuration of the bucket, such as `versioning`.
    pub fn configure(&self, name: &str, xml: &str) -> Result<()> {
        let arguments = ["--request", "PUT", "--header", "content-type: application/xml", "--data-binary", "@-"];
        self.request(&format!("?{name}="), &arguments, xml.as_bytes())?.ok().map(drop)
    }

    /// Mounts the server's files with FUSE, which needs root. Each mount has its own file locks.
    pub fn mount(&self) -> Result<FuseMount> {
        let directory = test_support::tempdir();
        let path = directory.path().join("mount");
        fs::create_dir(&path)?;
        let [http_port, grpc_port] = self.ports[3];
        let mut command = weed(directory.path())?;
        command.args(["mount", "-dir=mount", "-cacheDir=.", "-localSocket=mount.sock", "-filer.path=/mounted"]);
        command.arg(format!("-filer=127.0.0.1:{http_port}.{grpc_port}"));
        let log_path = directory.path().join("log");
        let log = File::create(&log_path)?;
        let process = ProcessGuard::spawn(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log));
        let parent_device = fs::metadata(directory.path())?.dev();
        let mut mount = FuseMount { path, process, _directory: directory };
        until("the FUSE mount", WAIT_TIMEOUT, || {
            ensure!(mount.process.child().try_wait()?.is_none(), "`weed mount` has exited");
            Ok(fs::metadata(&mount.path).is_ok_and(|root| root.dev() != parent_device))
        })
        .with_context(|| fs::read_to_string(&log_path).unwrap_or_default())?;
        Ok(mount)
    }

    /// Sends a signed request to the bucket's URL followed by `suffix`.
    fn request(&self, suffix: &str, arguments: &[&str], body: &[u8]) -> Result<CommandOutput> {
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--silent", "--show-error", "--noproxy", "*"]);
        curl.args(["--aws-sigv4", &format!("aws:amz:{}:s3", Self::REGION)]);
        curl.args(["--user", &format!("{}:{}", Self::ACCESS_KEY_ID, Self::SECRET_ACCESS_KEY)]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(arguments);
        program::run(curl.arg(format!("{}/{}{suffix}", self.endpoint(), Self::BUCKET)), body, WAIT_TIMEOUT)
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A FUSE mount of SeaweedFS. Dropping it unmounts it.
#[derive(Debug)]
pub struct FuseMount {
    path: PathBuf,
    process: ProcessGuard,
    _directory: TempDir,
}

impl FuseMount {
    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for FuseMount {
    fn drop(&mut self) {
        // The mount may have failed.
        let _ = Command::new("umount").arg("--lazy").arg(&self.path).output();
    }
}

/// Returns a command of SeaweedFS that keeps its files in `directory`.
fn weed(directory: &Path) -> Result<Command> {
    let tools = std::env::var_os(Tools::variable()).context("run these tests with `cargo xtask e2e`")?;
    let mut command = Command::new(Path::new(&tools).join("bin/weed"));
    command.current_dir(directory).env_clear().env("HOME", directory).arg("-logtostderr");
    Ok(command)
}
