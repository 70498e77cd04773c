//! Translates the keys that select or build a service's image.

use super::model::{self, strings};
use super::translate::Input;
use super::{Findings, Origin, PullPolicy, keys};
use crate::engine::{Build, BuildSecret};
use anyhow::{Context, Result, ensure};
use deploy::ImageDefaults;
use deploy::project::Image;
use oci::{DEFAULT_REGISTRY, Reference};

/// The length of a chain of builds, each of which has the next as a context.
const MAX_BASE_DEPTH: usize = 8;

/// Returns the service's own build, or the build that creates its `image`.
pub(super) fn build_of<'a>(input: &Input<'a>, service: &'a model::Service) -> Option<&'a model::Build> {
    if service.build.is_some() {
        return service.build.as_ref();
    }
    let canonical = |name: &str| Reference::parse(name, DEFAULT_REGISTRY).ok().map(|name| name.to_string());
    let wanted = canonical(service.image.as_ref()?)?;
    input.document.services.iter().find_map(|(name, other)| {
        let image = other.image.clone().unwrap_or_else(|| format!("{}-{name}", input.document.name));
        if canonical(&image)? == wanted { other.build.as_ref() } else { None }
    })
}

/// Sets the known parts of `image`, and returns its origin unless it is complete.
pub(super) fn translate(
    input: &Input,
    source: &model::Service,
    image: &mut Image,
    findings: &mut Findings,
) -> Result<Option<Origin>> {
    let architecture = input.architecture.unwrap_or_default();
    if let Some(platform) = &source.platform {
        let normalized = platform.to_lowercase().replace("x86_64", "amd64").replace("aarch64", "arm64");
        let cpu = normalized.trim_start_matches("linux/").split('/').next().unwrap_or_default();
        if cpu != "linux" && cpu != architecture.as_str() {
            findings.refuse(format!(
                "`platform` is {platform}, but the nodes run linux/{architecture}; remove it, or pass --architecture"
            ));
        }
    }
    let declared_volumes = &source.extension.image_volumes;
    if let Some(build) = build_of(input, source) {
        ensure!(declared_volumes.is_null(), "the project builds its image; remove x-socialweb.image_volumes");
        return Ok(Some(Origin::Build(translate_build(input, build, 0, findings)?)));
    }
    image.name = source.image.clone().context("it has no image; add `image` or `build`")?;
    let is_valid = !image.name.starts_with('-') && Reference::parse(&image.name, DEFAULT_REGISTRY).is_ok();
    ensure!(is_valid, "`image` must be a reference such as nginx:1.27");
    if !declared_volumes.is_null() {
        let defaults = ImageDefaults { volumes: strings(declared_volumes), ..ImageDefaults::default() };
        let are_absolute = defaults.volumes.iter().all(|path| path.starts_with('/'));
        ensure!(are_absolute, "x-socialweb.image_volumes must be a list of absolute paths");
        image.reference.clone_from(&image.name);
        image.defaults = Some(defaults);
        return Ok(None);
    }
    Ok(Some(Origin::Pull(match source.pull_policy.as_str() {
        "" | "missing" | "if_not_present" | "build" => PullPolicy::Missing,
        "never" => PullPolicy::Never,
        _ => PullPolicy::Always,
    })))
}

fn translate_build(input: &Input, source: &model::Build, depth: usize, findings: &mut Findings) -> Result<Build> {
    ensure!(depth < MAX_BASE_DEPTH, "`additional_contexts` chains more than {MAX_BASE_DEPTH} builds; merge some");
    keys::check("build.", &source.other, findings);
    let mut build = Build {
        context: source.context.clone().into(),
        dockerfile: source.dockerfile.clone(),
        inline_dockerfile: source.dockerfile_inline.clone(),
        flags: flags(source),
        ..Build::default()
    };
    for (name, context) in &source.additional_contexts {
        if let Some(service) = context.strip_prefix("service:") {
            let base = input.document.services.get(service).and_then(|service| service.build.as_ref());
            let base =
                base.with_context(|| format!("the context {name} needs an active service {service} with `build`"))?;
            build.bases.insert(name.clone(), translate_build(input, base, depth + 1, findings)?);
        } else {
            build.flags.push(format!("--build-context={name}={context}"));
        }
    }
    for reference in &source.secrets {
        let name = &reference.source;
        let definition = input.document.secrets.get(name).with_context(|| format!("define the secret {name}"))?;
        let secret = match &definition.file {
            Some(path) => BuildSecret::File(path.clone()),
            None => {
                BuildSecret::Text(input.text_of(definition).with_context(|| format!("cannot use the secret {name}"))?)
            }
        };
        let id = reference.target.as_ref().unwrap_or(name);
        ensure!(!id.contains([',', '"']), "the target of the secret {name} has a comma or a quote; rename it");
        build.secrets.insert(id.clone(), secret);
    }
    Ok(build)
}

/// Each flag includes its value, so that no value is read as a flag.
fn flags(build: &model::Build) -> Vec<String> {
    let mut flags = Vec::new();
    for (flag, value) in [("target", &build.target), ("network", &build.network), ("shm-size", &build.shm_size)] {
        flags.extend(value.iter().map(|value| format!("--{flag}={value}")));
    }
    for (name, value) in &build.args {
        flags.extend(value.iter().map(|value| format!("--build-arg={name}={value}")));
    }
    flags.extend(build.labels.iter().map(|(name, value)| format!("--label={name}={value}")));
    flags.extend(build.ssh.iter().map(|key| format!("--ssh={}", key.replacen(": ", "=", 1))));
    flags.extend(strings(&build.extra_hosts).iter().map(|host| format!("--add-host={}", host.replacen('=', ":", 1))));
    flags.extend(build.cache_from.iter().map(|cache| format!("--cache-from={cache}")));
    flags.extend(build.cache_to.iter().map(|cache| format!("--cache-to={cache}")));
    for (flag, is_set) in [("--no-cache", build.no_cache), ("--pull", build.pull)] {
        if is_set {
            flags.push(flag.to_owned());
        }
    }
    flags
}
