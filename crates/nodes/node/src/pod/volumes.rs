//! Computes the contents of a Pod's volumes and writes them atomically.

use super::claims::BackingPath;
use super::env::{ReferenceKind, ReferencedObjects, RuntimeInfo, field_value, resource_value};
use super::host_paths::HostPath;
use k8s_openapi::api::core::v1::{
    ConfigMap, DownwardAPIVolumeFile, KeyToPath, Pod, Secret, ServiceAccountTokenProjection, Volume,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Component, Path, PathBuf};

/// One file of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeFile {
    /// The path within the volume. It is relative and has no `..` component.
    pub(crate) path: String,
    pub(crate) data: Vec<u8>,
    pub(crate) mode: u32,
}

/// Where a volume's contents come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// An empty directory that containers write to.
    Empty,
    /// A path of the node.
    Host(HostPath),
    /// The backing path of a PersistentVolumeClaim.
    Claimed(BackingPath),
    /// Files that the node writes.
    Files(Vec<VolumeFile>),
}

/// Service account tokens, keyed by volume name and file path.
pub(crate) type Tokens = BTreeMap<(String, String), String>;

/// Returns the Pod's token projections with their volume names.
pub(crate) fn token_projections(pod: &Pod) -> Vec<(String, ServiceAccountTokenProjection)> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .flat_map(|volume| {
            let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
            sources.filter_map(|source| Some((volume.name.clone(), source.service_account_token.clone()?)))
        })
        .collect()
}

/// Returns the ConfigMaps and Secrets that a Pod's volumes reference.
pub(crate) fn referenced_objects(pod: &Pod) -> Vec<(ReferenceKind, String)> {
    let mut names = Vec::new();
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        names.extend(volume.config_map.iter().map(|source| (ReferenceKind::ConfigMap, source.name.clone())));
        names.extend(
            volume.secret.iter().filter_map(|source| Some((ReferenceKind::Secret, source.secret_name.clone()?))),
        );
        for source in volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()) {
            names.extend(source.config_map.iter().map(|source| (ReferenceKind::ConfigMap, source.name.clone())));
            names.extend(source.secret.iter().map(|source| (ReferenceKind::Secret, source.name.clone())));
        }
    }
    names
}

/// Whether a volume's files may change while the Pod runs.
pub(crate) fn needs_refresh(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| {
        volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.projected.is_some()
            || volume.downward_api.is_some()
    })
}

/// Computes the content of a volume.
pub(crate) fn volume_content(
    pod: &Pod,
    volume: &Volume,
    references: &ReferencedObjects,
    tokens: &Tokens,
    runtime_info: &RuntimeInfo,
) -> Result<Content, String> {
    const DEFAULT_MODE: i32 = 0o644;
    if let Some(source) = &volume.config_map {
        let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
        let object = references.config_maps.get(&source.name).and_then(Option::as_ref);
        return config_map_files(object, &source.name, source.items.as_deref(), source.optional, mode)
            .map(Content::Files);
    }
    if let Some(source) = &volume.secret {
        let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
        let name = source.secret_name.as_deref().unwrap_or_default();
        let object = references.secrets.get(name).and_then(Option::as_ref);
        return secret_files(object, name, source.items.as_deref(), source.optional, mode).map(Content::Files);
    }
    if let Some(source) = &volume.downward_api {
        let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
        return downward_files(pod, source.items.as_deref().unwrap_or_default(), mode, runtime_info)
            .map(Content::Files);
    }
    if let Some(projected) = &volume.projected {
        let mode = projected.default_mode.unwrap_or(DEFAULT_MODE);
        let mut files = Vec::new();
        for source in projected.sources.iter().flatten() {
            if let Some(source) = &source.config_map {
                let object = references.config_maps.get(&source.name).and_then(Option::as_ref);
                files.extend(config_map_files(object, &source.name, source.items.as_deref(), source.optional, mode)?);
            }
            if let Some(source) = &source.secret {
                let object = references.secrets.get(&source.name).and_then(Option::as_ref);
                files.extend(secret_files(object, &source.name, source.items.as_deref(), source.optional, mode)?);
            }
            if let Some(source) = &source.downward_api {
                files.extend(downward_files(pod, source.items.as_deref().unwrap_or_default(), mode, runtime_info)?);
            }
            if let Some(source) = &source.service_account_token {
                let token = tokens
                    .get(&(volume.name.clone(), source.path.clone()))
                    .ok_or_else(|| "failed to fetch token".to_owned())?;
                files.push(new_file(&source.path, token.clone().into_bytes(), mode)?);
            }
        }
        return Ok(Content::Files(files));
    }
    if let Some(host) = &volume.host_path {
        return Ok(Content::Host(HostPath::of(host)));
    }
    if volume.empty_dir.is_some() {
        return Ok(Content::Empty);
    }
    Err(format!("volume {:?} is of a kind that this node does not support", volume.name))
}

fn new_file(path: &str, data: Vec<u8>, mode: i32) -> Result<VolumeFile, String> {
    if !is_safe_relative(Path::new(path)) {
        return Err(format!("{path:?} is not a path inside a volume"));
    }
    Ok(VolumeFile { path: path.to_owned(), data, mode: u32::try_from(mode).unwrap_or(0o644) & 0o777 })
}

/// Whether a path is non-empty, relative and free of `..`.
pub(crate) fn is_safe_relative(path: &Path) -> bool {
    path.components().next().is_some() && path.components().all(|part| matches!(part, Component::Normal(_)))
}

/// Creates a file for each key that `items` selects, or for every key if there are no items.
fn project_keys(
    data_by_key: BTreeMap<String, Vec<u8>>,
    items: Option<&[KeyToPath]>,
    optional: Option<bool>,
    mode: i32,
) -> Result<Vec<VolumeFile>, String> {
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        return data_by_key.into_iter().map(|(key, data)| new_file(&key, data, mode)).collect();
    };
    let mut files = Vec::new();
    for item in items {
        match data_by_key.get(&item.key) {
            Some(data) => files.push(new_file(&item.path, data.clone(), item.mode.unwrap_or(mode))?),
            None if optional == Some(true) => {}
            None => return Err(format!("references non-existent config key: {}", item.key)),
        }
    }
    Ok(files)
}

fn config_map_files(
    map: Option<&ConfigMap>,
    name: &str,
    items: Option<&[KeyToPath]>,
    optional: Option<bool>,
    mode: i32,
) -> Result<Vec<VolumeFile>, String> {
    let Some(map) = map else {
        return if optional == Some(true) { Ok(Vec::new()) } else { Err(format!("configmap {name:?} not found")) };
    };
    let text = map.data.iter().flatten().map(|(key, value)| (key.clone(), value.clone().into_bytes()));
    let binary = map.binary_data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone()));
    project_keys(text.chain(binary).collect(), items, optional, mode)
}

fn secret_files(
    secret: Option<&Secret>,
    name: &str,
    items: Option<&[KeyToPath]>,
    optional: Option<bool>,
    mode: i32,
) -> Result<Vec<VolumeFile>, String> {
    let Some(secret) = secret else {
        return if optional == Some(true) { Ok(Vec::new()) } else { Err(format!("secret {name:?} not found")) };
    };
    let data_by_key = secret.data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone())).collect();
    project_keys(data_by_key, items, optional, mode)
}

fn downward_files(
    pod: &Pod,
    items: &[DownwardAPIVolumeFile],
    mode: i32,
    runtime_info: &RuntimeInfo,
) -> Result<Vec<VolumeFile>, String> {
    items
        .iter()
        .map(|item| {
            let value = match (&item.field_ref, &item.resource_field_ref) {
                (Some(field), _) => field_value(pod, field, runtime_info)?,
                (None, Some(field)) => resource_value(pod, None, field, runtime_info)?,
                (None, None) => String::new(),
            };
            new_file(&item.path, value.into_bytes(), item.mode.unwrap_or(mode))
        })
        .collect()
}

/// Creates or updates a volume's directory. Files change atomically, because they are symlinks through `..data`, which
/// is replaced by one rename. Blocks.
pub(crate) fn write_volume(dir: &Path, content: &Content, fs_group: Option<u32>) -> io::Result<()> {
    match content {
        Content::Host(host) => host.prepare(),
        Content::Claimed(backing) => backing.mount(dir, fs_group),
        Content::Empty => {
            fs::create_dir_all(dir)?;
            // An emptyDir is world-writable, and new files inherit the Pod's fsGroup.
            chown(dir, None, fs_group)?;
            fs::set_permissions(dir, fs::Permissions::from_mode(if fs_group.is_some() { 0o2777 } else { 0o777 }))
        }
        Content::Files(files) => write_files(dir, files, fs_group),
    }
}

fn write_files(dir: &Path, files: &[VolumeFile], fs_group: Option<u32>) -> io::Result<()> {
    const DATA_LINK: &str = "..data";
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
    let current_dir = fs::read_link(dir.join(DATA_LINK)).ok();
    if current_dir.is_some()
        && files.iter().all(|file| fs::read(dir.join(DATA_LINK).join(&file.path)).ok().as_ref() == Some(&file.data))
        && count_files(&dir.join(DATA_LINK))? == files.len()
    {
        return Ok(());
    }
    let version: u64 = current_dir
        .as_deref()
        .and_then(Path::to_str)
        .and_then(|name| name.strip_prefix("..")?.parse().ok())
        .unwrap_or(0);
    let new_dir_name = format!("..{}", version.wrapping_add(1));
    let new_dir = dir.join(&new_dir_name);
    if new_dir.exists() {
        fs::remove_dir_all(&new_dir)?;
    }
    fs::create_dir(&new_dir)?;
    let mut top_level_names = BTreeSet::new();
    for file in files {
        let path = new_dir.join(&file.path);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(&path, &file.data)?;
        let mode = if fs_group.is_some() { file.mode | 0o440 } else { file.mode };
        fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
        chown(&path, None, fs_group)?;
        if let Some(Component::Normal(top_level_name)) = Path::new(&file.path).components().next() {
            top_level_names.insert(top_level_name.to_owned());
        }
    }
    durable_files::replace_symlink(&dir.join(DATA_LINK), Path::new(&new_dir_name), &dir.join("..data_tmp"))?;
    for top_level_name in &top_level_names {
        let link = dir.join(top_level_name);
        if fs::symlink_metadata(&link).is_err() {
            symlink(Path::new(DATA_LINK).join(top_level_name), &link)?;
        }
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if !name.to_string_lossy().starts_with("..") && !top_level_names.contains(&name) {
            fs::remove_file(entry.path())?;
        }
    }
    if let Some(old) = current_dir {
        fs::remove_dir_all(dir.join(old))?;
    }
    Ok(())
}

fn count_files(dir: &Path) -> io::Result<usize> {
    let mut total = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        total += if entry.file_type()?.is_dir() { count_files(&entry.path())? } else { 1 };
    }
    Ok(total)
}

/// Validates a `subPath`. The container runtime resolves it at mount time, which prevents symlink races.
pub(crate) fn validate_sub_path(sub_path: impl AsRef<Path>) -> Result<PathBuf, String> {
    let sub_path = sub_path.as_ref();
    if sub_path.as_os_str().is_empty() || is_safe_relative(sub_path) {
        Ok(PathBuf::from(sub_path))
    } else {
        Err(format!("{sub_path:?} is not a path inside a volume"))
    }
}
