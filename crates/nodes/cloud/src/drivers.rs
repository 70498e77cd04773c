//! The drivers, and the settings that select one.

mod command;
mod digitalocean;
mod hetzner;
mod http;
mod regions;
mod ssh_key;

use crate::Cloud;
use compute_api::Secret;
use std::path::PathBuf;
use std::sync::Arc;
use url::{Host, Url};

const MAX_TOKEN_BYTES: usize = 4096;
const MAX_REGIONS: usize = 4;
/// The name of the firewall that all nodes share.
const FIREWALL_NAME: &str = "socialweb-computer-nodes";

/// The name of a driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    /// Hetzner Cloud.
    Hetzner,
    /// DigitalOcean.
    DigitalOcean,
    /// A program of the operator.
    Command,
}

impl Driver {
    /// The value of `--cloud`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hetzner => "hetzner",
            Self::DigitalOcean => "digitalocean",
            Self::Command => "command",
        }
    }
}

impl std::str::FromStr for Driver {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut drivers = [Self::Hetzner, Self::DigitalOcean, Self::Command].into_iter();
        drivers.find(|driver| driver.as_str() == text).ok_or("must be hetzner, digitalocean or command")
    }
}

/// The settings of a driver.
#[derive(Clone, Debug)]
pub struct DriverOptions {
    /// The driver.
    pub driver: Driver,
    /// The location of new VMs. Listing and deleting need none. Except for [`Driver::Command`], it can be a list with
    /// commas, in the order of preference.
    pub region: Option<String>,
    /// The cloud's name for a Debian image, in place of the driver's default.
    pub image: Option<String>,
    /// The origin of the API, in place of the vendor's.
    pub endpoint: Option<Url>,
    /// The program of [`Driver::Command`].
    pub program: Option<PathBuf>,
}

impl DriverOptions {
    /// Selects a driver with its defaults.
    pub fn new(driver: Driver) -> Self {
        Self { driver, region: None, image: None, endpoint: None, program: None }
    }

    /// Checks that the settings suit the driver.
    ///
    /// # Errors
    /// With a message that names the flag.
    pub fn validate(&self) -> Result<(), String> {
        let is_command = self.driver == Driver::Command;
        if is_command != self.program.is_some() {
            return Err("--cloud command and --cloud-command need each other".to_owned());
        }
        let regions = self.regions();
        if !is_command && regions.len() > 1 && (regions.len() > MAX_REGIONS || regions.contains(&"")) {
            return Err(format!("--cloud-region must be 1 to {MAX_REGIONS} names with commas, such as fsn1,nbg1"));
        }
        let Some(endpoint) = &self.endpoint else { return Ok(()) };
        if is_command {
            return Err("--cloud-endpoint does not apply to --cloud command".to_owned());
        }
        let is_loopback = match endpoint.host() {
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.is_loopback(),
            _ => false,
        };
        if endpoint.scheme() == "https" || (endpoint.scheme() == "http" && is_loopback) {
            return Ok(());
        }
        Err("--cloud-endpoint gets the token, so it must use HTTPS or a loopback address".to_owned())
    }

    /// Creates the driver, without calling the cloud.
    pub fn open(&self, token: Option<Secret>) -> Result<Arc<dyn Cloud>, String> {
        self.validate()?;
        if let Some(program) = &self.program {
            return Ok(Arc::new(command::Command::new(program.clone(), self, token)));
        }
        let name = self.driver.as_str();
        let token = token.ok_or_else(|| format!("--cloud {name} needs an API token; pass --cloud-token-file"))?;
        let regions = self.regions();
        if regions.len() <= 1 {
            return self.open_vendor(token);
        }
        let mut drivers = Vec::new();
        for region in regions {
            let options = Self { region: Some(region.to_owned()), ..self.clone() };
            drivers.push((region.to_owned(), options.open_vendor(token.clone())?));
        }
        Ok(Arc::new(regions::Regions::new(drivers)))
    }

    fn regions(&self) -> Vec<&str> {
        self.region.iter().flat_map(|list| list.split(',')).map(str::trim).collect()
    }

    fn open_vendor(&self, token: Secret) -> Result<Arc<dyn Cloud>, String> {
        if self.driver == Driver::Hetzner {
            Ok(Arc::new(hetzner::Hetzner::new(self, token)?))
        } else {
            Ok(Arc::new(digitalocean::DigitalOcean::new(self, token)?))
        }
    }
}

/// Parses the content of a token's file.
///
/// # Errors
/// If it is not one word of ASCII text.
pub fn parse_token(content: &[u8]) -> Result<Secret, &'static str> {
    let text = String::from_utf8_lossy(content);
    let token = text.trim_start_matches('\u{feff}').trim();
    if (1..=MAX_TOKEN_BYTES).contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        Ok(Secret::new(token))
    } else {
        Err("it must contain only the token, which has 1 to 4096 ASCII characters and no space")
    }
}
