//! Decides whether a bind mount is configuration, source code, data or a part of the host.
//!
//! A laptop has files in its data directories, and a clean checkout has none. Both must give the same result, so names
//! take precedence over content.

use super::builds::build_of;
use super::files::{Entry, file_name, is_database_file, relative};
use super::translate::Input;
use super::{Findings, is_listed, model};
use anyhow::{Result, bail, ensure};
use deploy::project::Mount;
use std::collections::BTreeSet;
use std::path::Path;

const IGNORED_SOURCES: &str = "/etc/localtime /etc/timezone /usr/share/zoneinfo /etc/machine-id /dev/urandom";
const SYSTEM_SOURCES: &str = "/dev /proc /sys /run /var/run /var/lib/docker /lib/modules";
const CONFIGURATION_TARGETS: &str = "/etc /usr/local/etc /run /docker-entrypoint-initdb.d /docker-entrypoint.d";
const CONFIGURATION_NAMES: &str = "certs conf conf.d config configs keys secrets ssl tls";
const DATA_TARGETS: &str = "/bitnami /data /var/lib/postgresql /var/log /var/opt /var/spool";
const DATA_NAMES: &str = "appdata backup backups data datadir dbdata log logs media pgdata storage upload uploads";
/// The directories that a build or a package manager fills.
pub(super) const GENERATED_NAMES: &str = ".angular .next .nuxt .svelte-kit .venv __pycache__ _build _site bin build \
    bundle deps dist node_modules obj target vendor venv";
const MANIFEST_NAMES: &str = "package.json package-lock.json pnpm-lock.yaml yarn.lock";

/// The meaning of a bind mount.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Data,
    Files,
    Image,
    Ignore,
}

/// The bind mounts of a project.
pub(super) struct Binds<'a> {
    input: &'a Input<'a>,
    /// The directories in which a service keeps data.
    data_sources: BTreeSet<&'a Path>,
}

impl<'a> Binds<'a> {
    pub(super) fn new(input: &'a Input<'a>) -> Self {
        let mut data_sources = BTreeSet::new();
        for (_, service) in input.services() {
            for mount in service.volumes.iter().filter(|mount| mount.kind == "bind") {
                if matches!(classify(input, service, mount), Ok(Kind::Data)) {
                    data_sources.insert(Path::new(&mount.source));
                }
            }
        }
        Self { input, data_sources }
    }

    pub(super) fn translate(
        &self,
        service: &model::Service,
        mount: &model::Mount,
        size_mib: Option<u32>,
        findings: &mut Findings,
    ) -> Result<Option<Mount>> {
        let source = Path::new(&mount.source);
        let is_declared = declared_kind(service, mount).is_some();
        let kind = classify(self.input, service, mount)?;
        let data_source = match kind {
            Kind::Ignore => return Ok(None),
            Kind::Data => Some(source),
            _ if is_declared => None,
            _ => self.shared_data_source(source),
        };
        let (result, effect) = if let Some(data_source) = data_source {
            let name = self.volume_name(data_source, findings)?;
            let sub_path = relative(source, data_source).filter(|path| !path.is_empty());
            let volume = Mount::Volume { name, sub_path, size_mib, read_only: mount.read_only };
            if self.input.files.entry(source) == Entry::Absent {
                (volume, "is missing or empty, and becomes a persistent volume")
            } else {
                (volume, "becomes a persistent volume, and its local files are not copied")
            }
        } else if kind == Kind::Image {
            (
                Mount::Image,
                "looks like source code, so the image's own files are used, and changes to them are not kept",
            )
        } else {
            (self.read(mount, is_declared, findings)?, "becomes a read-only copy")
        };
        let is_equivalent = mount.read_only && matches!(result, Mount::File(_) | Mount::Directory(_));
        if !is_declared && !is_equivalent {
            findings.warn(format!("{} {effect}; {}", self.display(source), declaration_hint(mount)));
        }
        Ok(Some(result))
    }

    /// Returns the data directory of another mount that provides the content of `source`.
    fn shared_data_source(&self, source: &Path) -> Option<&Path> {
        let data_source = *source.ancestors().find_map(|path| self.data_sources.get(path))?;
        let entry = self.input.files.entry(source);
        let has_own_content = entry == Entry::Directory || is_file(source, entry);
        if data_source == source || !has_own_content { Some(data_source) } else { None }
    }

    /// A path outside the project's directory differs between hosts, so it gives no name.
    fn volume_name(&self, source: &Path, findings: &mut Findings) -> Result<Option<String>> {
        if let Some(outer) = source.ancestors().skip(1).find(|path| self.data_sources.contains(path)) {
            findings.warn(format!(
                "{} and {} become separate volumes; to share files, use a named volume with `subpath`",
                self.display(outer),
                self.display(source)
            ));
        }
        if source.starts_with(self.input.directory) {
            return Ok(Some(self.display(source)));
        }
        let mounts = self.input.services().flat_map(|(_, service)| &service.volumes);
        let is_shared = mounts.filter(|mount| Path::new(&mount.source).starts_with(source)).count() > 1;
        ensure!(
            !is_shared,
            "several mounts share {}, which is outside the project; use a named volume",
            source.display()
        );
        Ok(None)
    }

    fn read(&self, mount: &model::Mount, is_declared: bool, findings: &mut Findings) -> Result<Mount> {
        let source = Path::new(&mount.source);
        let name = self.display(source);
        let hint = declaration_hint(mount);
        ensure!(is_declared || self.input.files.is_in_project(source), "{name} is outside the project; {hint}");
        match self.input.files.entry(source) {
            Entry::Absent => bail!("{name} is missing or empty; create it, or {hint}"),
            Entry::File | Entry::Special => return Ok(Mount::File(self.input.files.read_file(source)?)),
            _ => {}
        }
        let mut files = self.input.files.read_directory(source)?;
        // A web server would publish it.
        if !is_declared && files.remove(".env").is_some() {
            findings.warn(format!("the .env in {name} is not copied; name it in `env_file`"));
        }
        ensure!(!files.is_empty(), "{name} has no files; {hint}");
        Ok(Mount::Directory(files))
    }

    fn display(&self, source: &Path) -> String {
        relative(source, self.input.directory).map_or_else(|| source.display().to_string(), |path| format!("./{path}"))
    }
}

fn declared_kind<'a>(service: &'a model::Service, mount: &model::Mount) -> Option<&'a str> {
    let (_, kind) =
        service.extension.mounts.iter().find(|(target, _)| Path::new(target) == Path::new(&mount.target))?;
    Some(kind)
}

fn declaration_hint(mount: &model::Mount) -> String {
    format!("declare {} as data, files, image or ignore in x-socialweb.mounts", mount.target)
}

fn classify(input: &Input, service: &model::Service, mount: &model::Mount) -> Result<Kind> {
    let source = Path::new(&mount.source);
    let declared = match declared_kind(service, mount) {
        None if is_below_any(IGNORED_SOURCES, source) => return Ok(Kind::Ignore),
        None => None,
        Some("ignore") => return Ok(Kind::Ignore),
        Some("image") => return Ok(Kind::Image),
        Some("data") => Some(Kind::Data),
        Some("files") => Some(Kind::Files),
        Some(_) => bail!("its kind is unknown; {}", declaration_hint(mount)),
    };
    let is_system =
        source.parent().is_none() || (is_below_any(SYSTEM_SOURCES, source) && !input.files.is_in_project(source));
    let entry = if is_system || mount.source.ends_with(".sock") { Entry::Special } else { input.files.entry(source) };
    ensure!(
        entry != Entry::Special,
        "{} belongs to this host; remove the mount, declare it as ignore in x-socialweb.mounts, or give the service a \
         profile to leave it out",
        source.display()
    );
    let is_data_file = match declared {
        Some(kind) => kind == Kind::Data && entry == Entry::File,
        None => !mount.read_only && is_file(source, entry) && is_database_file(source),
    };
    ensure!(!is_data_file, "a single file cannot be persistent; move it into a directory, and mount that");
    match declared {
        Some(kind) => Ok(kind),
        None => infer(input, service, mount, entry),
    }
}

fn infer(input: &Input, service: &model::Service, mount: &model::Mount, entry: Entry) -> Result<Kind> {
    let source = Path::new(&mount.source);
    let target = Path::new(&mount.target);
    let name = file_name(source);
    let context = build_of(input, service).map(|build| Path::new(&build.context));
    let has_configuration_target = is_below_any(CONFIGURATION_TARGETS, target);
    let is_built = !has_configuration_target && context.is_some_and(|context| source.starts_with(context));
    if is_built && (context == Some(source) || is_listed(MANIFEST_NAMES, name)) {
        return Ok(Kind::Image);
    }
    if is_file(source, entry) {
        return Ok(Kind::Files);
    }
    let has_data_path = is_below_any(DATA_TARGETS, target)
        || target.parent() == Some(Path::new("/var/lib"))
        || has_data_name(target)
        || has_data_name(source);
    if !mount.read_only && source != input.directory {
        if has_data_path && !has_configuration_target {
            return Ok(Kind::Data);
        }
        ensure!(entry != Entry::Mixed, "it has both a database and files in Git; {}", declaration_hint(mount));
        if entry != Entry::Directory && !is_listed(GENERATED_NAMES, name) && input.files.is_in_project(source) {
            return Ok(Kind::Data);
        }
    }
    if is_built && !is_listed(CONFIGURATION_NAMES, name) { Ok(Kind::Image) } else { Ok(Kind::Files) }
}

/// For a missing path, the name decides.
fn is_file(path: &Path, entry: Entry) -> bool {
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    let has_extension = extension != "d" && extension.starts_with(char::is_alphabetic);
    let is_known_file = is_listed(".env .htaccess .htpasswd Caddyfile", file_name(path));
    entry == Entry::File || (entry == Entry::Absent && !has_data_name(path) && (is_known_file || has_extension))
}

fn has_data_name(path: &Path) -> bool {
    let name = file_name(path).trim_start_matches('.').to_lowercase();
    is_listed(DATA_NAMES, name.rsplit(['-', '_']).next().unwrap_or_default())
}

fn is_below_any(directories: &str, path: &Path) -> bool {
    directories.split(' ').any(|directory| path.starts_with(directory))
}
