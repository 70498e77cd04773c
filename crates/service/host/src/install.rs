//! `service install`: creates a server's account, directories, configuration file and service, and starts it.
//!
//! Each step checks its result first, so a repeated or interrupted installation changes only what is missing.

use crate::account::{self, Account};
use crate::config::{Setting, edit};
use crate::error::{Error, Result};
use crate::installation::{self, Installation, RECORD_FORMAT, Record, Settings};
use crate::layout::{PROGRAM, ServiceLayout};
use crate::manager::{ManagerKind, Phase};
use crate::releases::{self, Release};
use crate::service_id::ServerKind;
use crate::{access, apparmor, config, conflicts, files, upgrade, vm_resources};
use runtime::IoContext;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The configuration of a gateway that is installed without one.
const DEFAULT_GATEWAY_CONFIG: &str = r#"# Each key is a flag of `socialweb-computer serve`, without the leading dashes.
# Apply changes with `socialweb-computer service restart gateway`.

# The Kubernetes API. Running nodes keep the address that it had when they started.
listen = "127.0.0.1:6443"

# The public API and the web console.
gateway-listen = "127.0.0.1:8788"
# public-url = "https://clusters.example.com"
# allow-account = ["you.example.com"]
"#;

/// The start of the configuration of a gateway that is installed with `--domain`, which derives the addresses.
const DOMAIN_GATEWAY_CONFIG: &str = "# Each key is a flag of `socialweb-computer serve`, without the leading dashes.
# Apply changes with `socialweb-computer service restart gateway`.

";

/// The choices of `service install`. A missing one keeps its installed value, or else gets its default.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The file to copy as the configuration.
    pub config_file: Option<PathBuf>,
    /// The service manager.
    pub manager: Option<ManagerKind>,
    /// An existing account to run the server.
    pub user: Option<String>,
    /// The absolute path of the state directory.
    pub state_dir: Option<PathBuf>,
    /// The absolute path of the cache directory.
    pub cache_dir: Option<PathBuf>,
    /// How long the server may take to become ready.
    pub timeout: Duration,
    /// A file that the server must read. Beside the configuration file, it is shared with the service's account.
    pub secret_file: Option<PathBuf>,
    /// A directory to which the server must write. If it is missing, it is created for the service's account.
    pub data_directory: Option<PathBuf>,
}

impl ServiceLayout {
    /// Installs this executable, unless a release is installed already. `flags` are the server's flags. Returns the
    /// installation, and whether the server was started or restarted.
    ///
    /// `overrides` are written to the configuration file. Their paths start at the working directory.
    ///
    /// # Errors
    /// If an option or the configuration is invalid, or the server does not become ready. A running server then keeps its
    /// configuration.
    pub fn install(
        &self,
        options: &Options,
        overrides: &[Setting],
        flags: &clap::Command,
    ) -> Result<(Installation, bool)> {
        let config = choose_config(self, options.config_file.as_deref(), overrides, flags)?;
        let _lock = installation::lock(self)?;
        let host_lock = installation::lock_host(self)?;
        let existing = self.open()?;
        let settings = choose_settings(self, options, existing.as_ref().map(|existing| &existing.record.settings))?;
        conflicts::check_directory(self, &settings.state_dir, "pass another --state")?;
        conflicts::check_account(self, &config)?;
        vm_resources::reserve_uids(self)?;
        if self.is_system() && settings.user == self.id.default_user() {
            account::create(&settings.user, &settings.state_dir, self.id.kind())?;
        }
        let account = Account::get(&settings.user)?;
        access::take_restored_state(&settings.state_dir, account)?;
        create_owned_directory(&settings.state_dir, account, &settings.user)?;
        create_owned_directory(&settings.cache_dir, account, &settings.user)?;
        if let Some(file) = &options.secret_file {
            access::share_secret_file(self, file, account)?;
        }
        if let Some(directory) = &options.data_directory {
            access::create_data_directory(directory, account)?;
        }

        let (digest, previous) = match existing {
            Some(mut existing) => {
                upgrade::finish_interrupted(&mut existing, options.timeout)?;
                (existing.record.current.sha256, existing.record.previous)
            }
            None => (releases::add(self, Path::new("/proc/self/exe"), None)?, None),
        };
        // The release's check depends on the profile.
        let is_profile_changed = apparmor::install(self, account)?;
        let config_file = self.config_file();
        let old_config = files::read(&config_file)?;
        let staged = stage_config(self, &config, account)?;
        let current: Release = settings.check(self, digest, &staged)?.or_else(|output| {
            files::remove(&staged)?;
            let source = options.config_file.as_deref().unwrap_or(&config_file);
            Err(Error::Refused(output.replace(&*staged.to_string_lossy(), &source.to_string_lossy())))
        })?;
        files::rename(&staged, &config_file)?;
        releases::select(self, digest)?;
        let installation =
            Installation::new(self.clone(), Record { format: RECORD_FORMAT, settings, current, previous });
        installation.save()?;
        drop(host_lock);
        installation.prune()?;

        let manager = &installation.manager;
        let spec = installation.spec();
        let was_running = manager.status()?.phase == Phase::Running;
        let was_registered = manager.is_registered(&spec)?;
        if was_running && was_registered && !is_profile_changed && old_config.as_ref() == Some(&config) {
            return Ok((installation, false));
        }
        manager.register(&spec)?;
        match (installation.restart(options.timeout), old_config) {
            (Err(Error::NotReady(reason)), Some(old_config)) if was_running => {
                files::rename(&stage_config(self, &old_config, account)?, &config_file)?;
                installation.restart(options.timeout)?;
                Err(Error::NotReady(format!("the previous configuration was restored, because {reason}")))
            }
            (Err(Error::NotReady(reason)), _) => {
                manager.stop()?;
                let id = &self.id;
                let file = config_file.display();
                Err(Error::NotReady(format!(
                    "the {id} is installed but stopped, because {reason}\nFix {file}, and run \
                 `{PROGRAM} service install {id}`"
                )))
            }
            (result, _) => result.map(|()| (installation, true)),
        }
    }
}

/// Returns the content of the configuration file. Its syntax and keys are checked before anything is created.
fn choose_config(
    layout: &ServiceLayout,
    source: Option<&Path>,
    overrides: &[Setting],
    flags: &clap::Command,
) -> Result<Vec<u8>> {
    let installed = layout.config_file();
    let path = source.unwrap_or(&installed);
    let mut content = match layout.id.kind() {
        _ if source.is_some() || installed.exists() => config::read(path)?,
        ServerKind::Gateway => DEFAULT_GATEWAY_CONFIG.into(),
        kind if !overrides.is_empty() => format!(
            "# Each key is a flag of `{PROGRAM} {} run`, without the leading dashes.\n\
             # Apply changes with `{PROGRAM} service restart {}`.\n\n",
            kind.as_str(),
            layout.id
        )
        .into_bytes(),
        ServerKind::Requester => {
            return Err(Error::Refused(
                "a requester has no default configuration. Pass --account and the other flags of `requester run`, or \
                 --config-file"
                    .to_owned(),
            ));
        }
        ServerKind::Bidder => {
            return Err(Error::Refused(
                "a bidder has no default configuration. Pass --guided, or --config-file with a TOML file such as:\n\n    \
                 cpus = 8\n    memory = \"16Gi\"\n    disk = \"200Gi\"\n    link-relay = \"https://relay.example.com\"\n    \
                 account = \"bidder.example.com\""
                    .to_owned(),
            ));
        }
    };
    if content == DEFAULT_GATEWAY_CONFIG.as_bytes() && overrides.iter().any(|setting| setting.key == "domain") {
        content = DOMAIN_GATEWAY_CONFIG.into();
    }
    // The installed release may know other keys than this program, and checks them itself.
    if !layout.record_file().exists() {
        config::Config::parse(path, &content, flags)?;
    }
    // The copy is in another directory, where a relative path would name another file.
    let source_file = std::path::absolute(path).path_context("resolve", path)?;
    let mut settings = match (source_file.parent(), installed.parent()) {
        (Some(from), Some(to)) if from != to => edit::relocate(&content, flags, from, |path| to.join(path).exists()),
        _ => Vec::new(),
    };
    settings.extend(overrides.iter().map(|setting| setting.resolve_paths(flags, Path::new("."), |_| false)));
    edit::apply(path, content, &settings)
}

/// Writes a configuration beside the installed one. It may hold credentials, so only the server's group can read it.
fn stage_config(layout: &ServiceLayout, content: &[u8], account: Account) -> Result<PathBuf> {
    let staged = files::staging_path(&layout.config_file());
    files::create_directory(staged.parent().expect("the file is in a directory"), 0o755)?;
    files::write_new(&staged, content, 0o640)?;
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(&staged, None, Some(account.gid)).path_context("set the group of", &staged)?;
    }
    Ok(staged)
}

fn choose_settings(layout: &ServiceLayout, options: &Options, installed: Option<&Settings>) -> Result<Settings> {
    let has_systemd = layout.is_system() && Path::new("/run/systemd/system").is_dir();
    let caller = || supervision::accounts::login(rustix::process::geteuid().as_raw());
    let defaults = installed.cloned().unwrap_or_else(|| Settings {
        manager: if has_systemd { ManagerKind::Systemd } else { ManagerKind::Supervisor },
        user: if layout.is_system() { layout.id.default_user() } else { caller() },
        state_dir: layout.default_state_dir(),
        cache_dir: layout.default_cache_dir(),
    });
    let settings = Settings {
        manager: options.manager.unwrap_or(defaults.manager),
        user: options.user.clone().unwrap_or(defaults.user),
        state_dir: options.state_dir.clone().unwrap_or(defaults.state_dir),
        cache_dir: options.cache_dir.clone().unwrap_or(defaults.cache_dir),
    };
    if let Some(Settings { manager, user, state_dir, cache_dir }) =
        installed.filter(|installed| **installed != settings)
    {
        let id = &layout.id;
        let state_dir = state_dir.display();
        let cache_dir = cache_dir.display();
        return Err(Error::Refused(format!(
            "the {id} is installed with --manager {manager} --user {user} --state {state_dir} --cache {cache_dir}. To \
             change these, run `{PROGRAM} service uninstall {id}` first, which keeps the data"
        )));
    }
    if settings.manager == ManagerKind::Systemd && !has_systemd {
        let reason = if layout.is_system() { "systemd is not running" } else { "systemd cannot be used with --root" };
        return Err(Error::Refused(format!("{reason}; pass --manager supervisor")));
    }
    let paths = [&layout.root, &settings.state_dir, &settings.cache_dir];
    if let Some(path) = paths.iter().find(|path| path.to_str().is_none_or(|path| path.contains(char::is_control))) {
        return Err(Error::Refused(format!("{path:?} is not printable UTF-8; choose another directory")));
    }
    Ok(settings)
}

/// Creates a private directory for the account. It gives no existing directory to another owner.
fn create_owned_directory(path: &Path, account: Account, user: &str) -> Result<()> {
    if files::create_directory(path, 0o700)? && rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(path, Some(account.uid), Some(account.gid)).path_context("set the owner of", path)?;
    }
    let owner = path.metadata().path_context("read", path)?.uid();
    if owner == account.uid {
        return Ok(());
    }
    let (owner, path) = (supervision::accounts::login(owner), path.display());
    Err(Error::Refused(format!("{path} belongs to {owner}. Pass --user {owner}, or run `chown -R {user}: {path}`")))
}
