//! Translates a service's volumes, memory file systems, secrets and configs.

use super::binds::{Binds, GENERATED_NAMES};
use super::builds::build_of;
use super::files::{self, READABLE_MODE, file_name};
use super::model::{self, FileDefinition, FileReference, VolumeExtension};
use super::translate::{Input, mebibytes};
use super::{Findings, is_listed, keys};
use anyhow::{Context, Result, bail, ensure};
use data_encoding::BASE64;
use deploy::project::{File, MAX_MOUNTS, Mount};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) fn translate(
    input: &Input,
    binds: &Binds,
    service: &model::Service,
    findings: &mut Findings,
) -> BTreeMap<String, Mount> {
    let mut results: Vec<(String, Result<Mount>)> = Vec::new();
    for mount in &service.volumes {
        if let Some(result) = translate_mount(input, binds, service, mount, findings).transpose() {
            results.push((mount.target.clone(), result));
        }
    }
    for entry in &service.tmpfs {
        let (target, options) = entry.split_once(':').unwrap_or((entry, ""));
        results.push((target.to_owned(), memory(options.split(',').find_map(|option| option.strip_prefix("size=")))));
    }
    if service.shm_size.is_some() {
        results.push(("/dev/shm".to_owned(), memory(service.shm_size.as_deref())));
    }
    for (references, definitions, directory, is_secret) in [
        (&service.secrets, &input.document.secrets, "/run/secrets", true),
        (&service.configs, &input.document.configs, "", false),
    ] {
        for reference in references {
            let name = reference.target.as_ref().unwrap_or(&reference.source);
            let target = if name.starts_with('/') { name.clone() } else { format!("{directory}/{name}") };
            let file = defined_file(input, reference, definitions, findings);
            results.push((target, file.map(|file| Mount::File(File { is_secret, ..file }))));
        }
    }
    let mut mounts = BTreeMap::new();
    for (target, result) in results {
        let Some(mount) = findings.accept(result.with_context(|| format!("cannot mount {target}"))) else { continue };
        let path = target.trim_end_matches('/');
        if !path.starts_with('/') {
            findings.refuse(format!("cannot mount {target}; use an absolute path below /"));
        } else if mounts.insert(path.to_owned(), mount).is_some() {
            findings.refuse(format!("{target} is mounted twice; remove one mount"));
        }
    }
    for target in service.extension.mounts.keys() {
        if !service.volumes.iter().any(|mount| mount.kind == "bind" && Path::new(&mount.target) == Path::new(target)) {
            findings.refuse(format!("{target} in x-socialweb.mounts must be the container's path of a bind mount"));
        }
    }
    if build_of(input, service).is_some() {
        use_built_dependencies(&mut mounts, findings);
    }
    findings.accept(check_limits(&mounts));
    mounts
}

fn translate_mount(
    input: &Input,
    binds: &Binds,
    service: &model::Service,
    mount: &model::Mount,
    findings: &mut Findings,
) -> Result<Option<Mount>> {
    let mut size_mib = volume_size(&mount.extension, findings)?;
    match mount.kind.as_str() {
        "volume" => {}
        "bind" => return binds.translate(service, mount, size_mib, findings),
        "tmpfs" => return memory(mount.tmpfs.size.as_deref()).map(Some),
        kind => bail!("the type {kind} is not supported; use a volume, or copy the files into the image"),
    }
    let key = &mount.source;
    if let Some(volume) = input.document.volumes.get(key) {
        let is_local = volume.driver.as_deref().is_none_or(|driver| driver == "local")
            && volume.driver_opts.get("type").is_none_or(|kind| is_listed("none bind tmpfs", kind));
        ensure!(is_local, "the volume {key} uses other storage; remove its `driver` and `driver_opts`");
        if volume.external == true || !volume.driver_opts.is_empty() {
            findings.warn(format!(
                "the volume {key} is created in the cluster, without its files on this host; remove `external` and \
                 `driver_opts`"
            ));
        }
        size_mib = size_mib.max(volume_size(&volume.extension, findings)?);
    }
    let name = if key.is_empty() { None } else { Some(key.clone()) };
    Ok(Some(Mount::Volume { name, sub_path: mount.volume.subpath.clone(), size_mib, read_only: mount.read_only }))
}

fn volume_size(extension: &VolumeExtension, findings: &mut Findings) -> Result<Option<u32>> {
    keys::check_extension(&extension.other, "a volume has only size", findings);
    let size = extension.size.as_deref();
    ensure!(size.is_none_or(|size| size.ends_with(char::is_alphabetic)), "x-socialweb.size needs a unit, as in 5Gi");
    mebibytes(size)
}

fn memory(size: Option<&str>) -> Result<Mount> {
    Ok(Mount::Memory { size_mib: mebibytes(size)? })
}

/// A volume at a path such as `node_modules` only hides the host's files. If it were persistent, every release would
/// run with the dependencies of the first.
fn use_built_dependencies(mounts: &mut BTreeMap<String, Mount>, findings: &mut Findings) {
    let source_paths: Vec<String> = mounts.keys().filter(|path| mounts[*path] == Mount::Image).cloned().collect();
    for (target, mount) in mounts {
        let path = Path::new(target);
        let hides_host_files = match mount {
            Mount::Volume { name: None, .. } => !source_paths.is_empty() && is_listed(GENERATED_NAMES, file_name(path)),
            Mount::Volume { name: Some(name), .. } if !name.starts_with("./") => {
                file_name(path) == "node_modules" && source_paths.iter().any(|source| path.starts_with(source))
            }
            _ => false,
        };
        if hides_host_files {
            *mount = Mount::Image;
            findings.warn(format!(
                "{target} has the image's own files, and is not persistent; move this volume to compose.override.yaml"
            ));
        }
    }
}

fn defined_file(
    input: &Input,
    reference: &FileReference,
    definitions: &BTreeMap<String, FileDefinition>,
    findings: &mut Findings,
) -> Result<File> {
    let name = &reference.source;
    let definition = definitions.get(name).with_context(|| format!("{name} is not defined"))?;
    let mut file = match &definition.file {
        Some(path) => input.files.read_file(path)?,
        None => File {
            content: BASE64.encode(input.text_of(definition)?.as_bytes()),
            mode: READABLE_MODE,
            is_secret: false,
        },
    };
    if let Some(mode) = &reference.mode {
        // Older versions of Compose print a decimal number.
        let radix = if mode.starts_with('0') { 8 } else { 10 };
        file.mode = u32::from_str_radix(mode, radix).context("`mode` must be a number such as 0440")? & 0o777;
    }
    if reference.uid.iter().chain(&reference.gid).any(|id| id != "0") {
        file.mode |= if file.mode & 0o111 == 0 { 0o444 } else { 0o555 };
        findings.warn(format!("root owns {name}, and every user of the container can read it; remove `uid` and `gid`"));
    }
    Ok(file)
}

fn check_limits(mounts: &BTreeMap<String, Mount>) -> Result<()> {
    ensure!(mounts.len() <= MAX_MOUNTS, "it has more than {MAX_MOUNTS} mounts; mount directories instead of files");
    let mut sizes = Vec::new();
    for mount in mounts.values() {
        match mount {
            Mount::File(file) => sizes.push(files::size(file)),
            Mount::Directory(directory) => sizes.extend(directory.values().map(files::size)),
            _ => {}
        }
    }
    files::check_size(sizes.len(), sizes.iter().sum())
}
