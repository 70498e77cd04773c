//! Flags that select the vault, in which a server keeps its sessions, keys and other secrets.

use super::units;
use anyhow::{Context, Result, bail, ensure};
use clap::{ArgGroup, Args};
use std::path::{Path, PathBuf};
use std::time::Duration;
use vault_openbao::{EnginePath, Login, RemoteOptions, ServerOptions, Source};

/// The directory, within the state directory, of the OpenBao server that `--vault=openbao` runs.
pub(crate) const OPENBAO_DIRECTORY: &str = "openbao";

/// Flags that select the vault.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Vault")]
pub(crate) struct VaultFlags {
    /// Where to keep secrets: `embedded` (in the store), `openbao` (run OpenBao), or the URL of an OpenBao server.
    /// Secrets in the embedded vault are moved to OpenBao at startup
    // A plain string, because clap would print the password of a URL that fails to parse.
    #[arg(long, value_name = "VAULT", default_value = "embedded")]
    pub(crate) vault: String,
    /// Move the secrets out of this OpenBao at startup: `openbao` or a URL. `lost` starts without them
    #[arg(long, value_name = "VAULT")]
    pub(crate) previous_vault: Option<String>,
    /// For an OpenBao URL: the KV v2 engine, and the path in it. Each server or bidder needs its own path
    #[arg(long, value_name = "MOUNT/PATH", default_value = "secret/socialweb")]
    pub(crate) openbao_kv_path: EnginePath,
    /// How long to wait at startup for an OpenBao server that is unreachable or sealed
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = units::seconds)]
    openbao_wait: u32,
    #[command(flatten)]
    pub(crate) openbao: OpenBaoFlags,
}

impl VaultFlags {
    pub(crate) fn startup_timeout(&self) -> Duration {
        Duration::from_secs(self.openbao_wait.into())
    }
}

/// Flags for running OpenBao, or for logging in to it.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Vault")]
#[command(group(ArgGroup::new("openbao_login").args(["openbao_token_file", "openbao_role_id", "openbao_jwt_role"])))]
pub(crate) struct OpenBaoFlags {
    /// For `openbao`: the executable, version 2.7 or later [default: bao in PATH]
    #[arg(long, value_name = "FILE")]
    openbao_executable: Option<PathBuf>,
    /// For `openbao`: the file for the unseal key, written at the first start [default: openbao/unseal-key in the state
    /// directory]
    #[arg(long, value_name = "FILE")]
    openbao_unseal_key_file: Option<PathBuf>,
    /// For `openbao`: the port on 127.0.0.1 [default: a free port, kept across restarts]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    openbao_port: Option<u16>,
    /// For an OpenBao URL: log in with the token in this file
    #[arg(long, value_name = "FILE")]
    openbao_token_file: Option<PathBuf>,
    /// For an OpenBao URL: log in with this AppRole role ID
    #[arg(long, value_name = "ID", requires = "openbao_secret_id_file")]
    openbao_role_id: Option<String>,
    /// The file with the secret ID for --openbao-role-id
    #[arg(long, value_name = "FILE", requires = "openbao_role_id")]
    openbao_secret_id_file: Option<PathBuf>,
    /// For an OpenBao URL: log in with a JWT, as this role
    #[arg(long, value_name = "NAME", requires = "openbao_jwt_file")]
    openbao_jwt_role: Option<String>,
    /// The file with the JWT for --openbao-jwt-role
    #[arg(long, value_name = "FILE", requires = "openbao_jwt_role")]
    openbao_jwt_file: Option<PathBuf>,
    /// The path of the AppRole or JWT auth method [default: approle or jwt]
    #[arg(long, value_name = "PATH", requires = "openbao_login", conflicts_with = "openbao_token_file")]
    openbao_auth_mount: Option<String>,
    /// For an OpenBao URL: a PEM file with the CAs to trust [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    openbao_ca_file: Option<PathBuf>,
    /// Allow an OpenBao URL with plain http, which exposes tokens and secrets to the network
    #[arg(long)]
    openbao_allow_http: bool,
}

impl OpenBaoFlags {
    /// Resolves a value of `--vault`. Returns `None` for the embedded vault.
    pub(crate) fn source(&self, vault: &str, state_dir: &Path) -> Result<Option<Source>> {
        let absolute = |path: &Option<PathBuf>| path.as_deref().map(std::path::absolute).transpose();
        match vault {
            "embedded" => Ok(None),
            "openbao" => {
                let mut options = ServerOptions::new(std::path::absolute(state_dir)?.join(OPENBAO_DIRECTORY));
                options.executable = absolute(&self.openbao_executable)?;
                options.unseal_key_file = absolute(&self.openbao_unseal_key_file)?;
                options.port = self.openbao_port;
                Ok(Some(Source::Server(options)))
            }
            url if url.contains("://") => {
                let mut options = RemoteOptions::new(url, self.login()?);
                options.ca_file = absolute(&self.openbao_ca_file)?;
                options.allow_http = self.openbao_allow_http;
                options.url()?;
                Ok(Some(Source::Remote(options)))
            }
            _ => bail!("a vault is `embedded`, `openbao`, or a URL such as https://bao.example.com:8200"),
        }
    }

    /// Rejects flags that apply to none of `sources`, because the operator may believe that OpenBao is in use.
    pub(crate) fn reject_unused<'a>(&self, sources: impl Iterator<Item = &'a Source> + Clone) -> Result<()> {
        let has_server_flag =
            self.openbao_executable.is_some() || self.openbao_unseal_key_file.is_some() || self.openbao_port.is_some();
        ensure!(
            !has_server_flag || sources.clone().any(|source| matches!(source, Source::Server(_))),
            "--openbao-executable, --openbao-unseal-key-file and --openbao-port require --vault=openbao"
        );
        let has_remote_flag = self.login().is_ok() || self.openbao_ca_file.is_some() || self.openbao_allow_http;
        ensure!(
            !has_remote_flag || sources.clone().any(|source| matches!(source, Source::Remote(_))),
            "the flags for connecting to OpenBao require --vault=URL"
        );
        Ok(())
    }

    fn login(&self) -> Result<Login> {
        let file = [&self.openbao_token_file, &self.openbao_secret_id_file, &self.openbao_jwt_file];
        let file = std::path::absolute(file.into_iter().flatten().next().context(
            "an OpenBao URL requires --openbao-token-file, --openbao-role-id with --openbao-secret-id-file, or \
             --openbao-jwt-role with --openbao-jwt-file",
        )?)?;
        let mount = |default: &str| self.openbao_auth_mount.clone().unwrap_or_else(|| default.to_owned());
        Ok(match (self.openbao_role_id.clone(), self.openbao_jwt_role.clone()) {
            (Some(role_id), _) => Login::AppRole { mount: mount("approle"), role_id, file },
            (_, Some(role)) => Login::Jwt { mount: mount("jwt"), role, file },
            (None, None) => Login::Token { file },
        })
    }
}
