//! The driver that runs a program of the operator. `docs/reference/cloud-command.md` defines the protocol.

use super::DriverOptions;
use crate::driver::redact;
use crate::{Cloud, Error, ErrorKind, Vm, VmSpec};
use async_trait::async_trait;
use compute_api::pricing::{Offering, Price, to_micros};
use compute_api::{Architecture, Secret};
use node_api::size::NodeSize;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

const PROTOCOL_VERSION: u32 = 1;
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_OUTPUT_BYTES: usize = 4 << 20;
const MAX_NAME_BYTES: usize = 200;
/// The program inherits only these variables, because others can hold the server's secrets.
const VARIABLES: [&str; 4] = ["PATH", "HOME", "LANG", "TZ"];

pub(super) struct Command {
    program: PathBuf,
    region: Option<String>,
    image: Option<String>,
    token: Option<Secret>,
}

impl Command {
    pub(super) fn new(program: PathBuf, options: &DriverOptions, token: Option<Secret>) -> Self {
        Self { program, region: options.region.clone(), image: options.image.clone(), token }
    }

    async fn call<T: DeserializeOwned>(&self, operation: &str, mut input: Value) -> Result<T, Error> {
        let token = self.token.as_ref().map(Secret::expose);
        input["version"] = PROTOCOL_VERSION.into();
        input["region"] = json!(self.region);
        input["image"] = json!(self.image);
        input["token"] = json!(token);
        let error = |kind, problem: &str| {
            Error::new(kind, redact(&format!("`{} {operation}` {problem}", self.program.display()), token))
        };

        let mut command = tokio::process::Command::new(&self.program);
        command.arg(operation).env_clear().kill_on_drop(true);
        command.envs(VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child =
            command.spawn().map_err(|cause| error(ErrorKind::Unreachable, &format!("cannot be started: {cause}")))?;
        let mut stdin = child.stdin.take().expect("it is a pipe");
        let stdout = child.stdout.take().expect("it is a pipe");
        let stderr = child.stderr.take().expect("it is a pipe");
        let write_input = async move {
            // A program need not read its input.
            let _ = stdin.write_all(input.to_string().as_bytes()).await;
            Ok(())
        };
        let run = async { tokio::try_join!(write_input, read_limited(stdout), read_limited(stderr), child.wait()) };
        let finished = tokio::time::timeout(TIMEOUT, run).await;
        let finished = finished.map_err(|_| error(ErrorKind::Unknown, "did not finish in 60 s"))?;
        let ((), output, diagnostics, status) =
            finished.map_err(|cause| error(ErrorKind::Unknown, &format!("failed: {cause}")))?;

        if let Ok(Failure { error: reported }) = serde_json::from_slice(&output) {
            return Err(error(reported.kind, &format!("reports: {}", reported.message)));
        }
        if !status.success() {
            let diagnostics = String::from_utf8_lossy(&diagnostics);
            let last_line = diagnostics.trim().lines().last().unwrap_or_default();
            return Err(error(ErrorKind::Unknown, &format!("failed ({status}): {last_line}")));
        }
        serde_json::from_slice(&output)
            .map_err(|cause| error(ErrorKind::Unknown, &format!("printed invalid JSON: {cause}")))
    }
}

async fn read_limited(pipe: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    pipe.take(MAX_OUTPUT_BYTES as u64 + 1).read_to_end(&mut content).await?;
    if content.len() > MAX_OUTPUT_BYTES { Err(io::Error::other("its output exceeds 4 MiB")) } else { Ok(content) }
}

#[async_trait]
impl Cloud for Command {
    async fn offerings(&self) -> Result<Vec<Offering>, Error> {
        let offerings = self.call::<Offerings>("offerings", json!({})).await?.offerings;
        let currency = offerings.first().map(|offering| offering.currency.clone()).unwrap_or_default();
        offerings.iter().map(|offering| offering.convert(&currency)).collect()
    }

    async fn create(&self, spec: &VmSpec) -> Result<String, Error> {
        let input = json!({
            "server": spec.server,
            "machine": spec.machine,
            "name": spec.name(),
            "type": spec.machine_type,
            "architecture": spec.architecture,
            "userData": spec.user_data.expose(),
        });
        let id = self.call::<Created>("create", input).await?.id;
        if !is_name(&id) {
            return Err(Error::new(ErrorKind::Unknown, "the program returned an `id` that is not a short ASCII word"));
        }
        Ok(id)
    }

    async fn list(&self) -> Result<Vec<Vm>, Error> {
        let vms = self.call::<Vms>("list", json!({})).await?.vms;
        if !vms.iter().all(|vm| is_name(&vm.id)) {
            return Err(Error::new(ErrorKind::Unknown, "the program listed an `id` that is not a short ASCII word"));
        }
        Ok(vms)
    }

    async fn delete(&self, id: &str) -> Result<(), Error> {
        self.call::<Deleted>("delete", json!({"id": id})).await.map(drop)
    }
}

fn is_name(text: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

#[derive(Deserialize)]
struct Failure {
    error: Error,
}

#[derive(Deserialize)]
struct Created {
    id: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Deleted {}

#[derive(Deserialize)]
struct Vms {
    vms: Vec<Vm>,
}

#[derive(Deserialize)]
struct Offerings {
    offerings: Vec<ListedOffering>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedOffering {
    name: String,
    architecture: Architecture,
    cpus: u32,
    #[serde(rename = "memoryMiB")]
    memory_mib: u32,
    #[serde(rename = "diskMiB")]
    disk_mib: u32,
    hourly_price: f64,
    currency: String,
    minimum_seconds: u32,
    increment_seconds: u32,
}

impl ListedOffering {
    fn convert(&self, currency: &str) -> Result<Offering, Error> {
        let invalid = |rule: &str| Error::new(ErrorKind::Unknown, format!("the offering {:?} {rule}", self.name));
        if !is_name(&self.name) {
            return Err(invalid("must have a `name` of 1 to 200 ASCII characters without spaces"));
        }
        let is_code = currency.len() == 3 && currency.bytes().all(|byte| byte.is_ascii_uppercase());
        if !is_code || self.currency != currency {
            return Err(invalid("must have the same `currency` as the others, such as USD"));
        }
        let micros =
            to_micros(self.hourly_price).ok_or_else(|| invalid("must have an `hourlyPrice` from 0 to 1000000"))?;
        let size = NodeSize { cpus: self.cpus, memory_mib: self.memory_mib, disk_mib: self.disk_mib };
        let price = Price::new(micros, currency, self.minimum_seconds, self.increment_seconds);
        Ok(Offering::new(&self.name, self.architecture, size, price))
    }
}
