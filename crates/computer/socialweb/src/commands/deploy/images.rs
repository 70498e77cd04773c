//! Finds, builds and uploads the images of a project. An unchanged image keeps its reference.

mod registry;

use super::source::Source;
use crate::commands::cluster::Backend;
use crate::compose::{Origin, PullPolicy, Translation};
use crate::engine::{self, Builder, Engine};
use crate::remote::printable;
use anyhow::{Context, Result, bail, ensure};
use deploy::project::{DeployedProject, DeployedService, Image};
use node_api::Architecture;
use std::collections::BTreeMap;

/// The place where an image was found.
#[derive(Debug, PartialEq)]
enum Location {
    /// Nodes can pull it.
    Registry(Image),
    /// An engine on this host has it under this ID.
    Engine(Engine, String),
}

/// Sets the image of each service. `preview` is the result of a dry run without references.
pub(super) async fn resolve(
    backend: &Backend,
    translation: &mut Translation,
    preview: &DeployedProject,
    dry_run: bool,
) -> Result<()> {
    if dry_run {
        for service in &mut translation.project.services {
            let deployed = deployed_service(preview, &service.name);
            let known = deployed.registry_image.as_ref().or(current_image(&deployed, &service.image.name));
            if let Some(image) = known
                && translation.origins.contains_key(&service.name)
            {
                service.image = Image { name: service.image.name.clone(), ..image.clone() };
            }
        }
        return Ok(());
    }
    // A wrong name should not cost a build, and a failed build should not cost an upload.
    let mut locations = locate_all(translation, preview).await?;
    locations.extend(build_all(translation)?);
    let mut uploaded: Vec<Image> =
        preview.services.iter().filter_map(|service| service.current_image.clone()).collect();
    for service in &mut translation.project.services {
        let image = match locations.remove(&service.name) {
            None => continue,
            Some(Location::Registry(image)) => image,
            Some(Location::Engine(engine, id)) => {
                let current = deployed_service(preview, &service.name).current_image;
                if let Some(image) = current.iter().chain(&uploaded).find(|image| image.id.as_ref() == Some(&id)) {
                    image.clone()
                } else {
                    eprintln!("uploading the image of {}", service.name);
                    let source = Source::Engine(engine, id.clone());
                    let defaults = source.image_defaults(service.architecture)?;
                    let repository = format!("{}-{}", translation.project.name, service.name);
                    let upload = source.upload(backend, &repository, service.architecture).await;
                    let reference = upload.with_context(|| format!("cannot upload the image {repository}"))?;
                    let image = Image { name: String::new(), reference, id: Some(id), defaults };
                    uploaded.push(image.clone());
                    image
                }
            }
        };
        service.image = Image { name: service.image.name.clone(), ..image };
    }
    Ok(())
}

fn deployed_service(preview: &DeployedProject, name: &str) -> DeployedService {
    preview.services.iter().find(|service| service.name == name).cloned().unwrap_or_default()
}

/// Returns the deployed image, if it has this name and its reference cannot move.
fn current_image<'a>(deployed: &'a DeployedService, name: &str) -> Option<&'a Image> {
    deployed
        .current_image
        .as_ref()
        .filter(|image| image.name == name && (image.id.is_some() || image.reference.contains('@')))
}

fn build_all(translation: &Translation) -> Result<BTreeMap<String, Location>> {
    let mut locations = BTreeMap::new();
    let mut selected_builder = None;
    for service in &translation.project.services {
        let Some(Origin::Build(build)) = translation.origins.get(&service.name) else { continue };
        let builder = match &mut selected_builder {
            Some(builder) => builder,
            None => selected_builder.insert(Builder::find(service.architecture.unwrap_or_default())?),
        };
        let id = builder.build(&service.name, build).with_context(|| format!("cannot build {}", service.name))?;
        locations.insert(service.name.clone(), Location::Engine(builder.engine, id));
    }
    Ok(locations)
}

/// Finds the images that the project does not build. The error lists all that are missing.
async fn locate_all(translation: &Translation, preview: &DeployedProject) -> Result<BTreeMap<String, Location>> {
    let mut locations = BTreeMap::new();
    let mut refusals = Vec::new();
    for service in &translation.project.services {
        let Some(Origin::Pull(policy)) = translation.origins.get(&service.name) else { continue };
        let name = &service.image.name;
        let architecture = service.architecture.unwrap_or_default();
        let deployed = deployed_service(preview, &service.name);
        let in_engine = || find_in_engine(name, architecture);
        match locate(name, *policy, &deployed, in_engine, registry::read(name, architecture)).await {
            Ok(location) => {
                locations.insert(service.name.clone(), location);
            }
            Err(error) => refusals.push(format!(
                "service {}: cannot read which volumes {name} declares: {error:#}; run `docker pull --platform \
                 linux/{architecture} {name}`, or list them in x-socialweb.image_volumes",
                service.name
            )),
        }
    }
    ensure!(refusals.is_empty(), "cannot deploy the project:\n  {}", printable(&refusals.join("\n  ")));
    Ok(locations)
}

/// Selects the image for a name. Each of the two lookups runs only if it is needed.
async fn locate(
    name: &str,
    policy: PullPolicy,
    deployed: &DeployedService,
    in_engine: impl Fn() -> Option<Location>,
    in_registry: impl Future<Output = Result<Image>>,
) -> Result<Location> {
    if let Some(image) = &deployed.registry_image {
        return Ok(Location::Registry(image.clone()));
    }
    if policy == PullPolicy::Always {
        let error = match in_registry.await {
            Ok(image) => return Ok(Location::Registry(image)),
            Err(error) => error,
        };
        // Only the engine has the credentials for a private image.
        let Some(location) = in_engine() else { return Err(error) };
        eprintln!("warning: using the local {name}, which may be outdated: {}", printable(&format!("{error:#}")));
        return Ok(location);
    }
    if let Some(current) = current_image(deployed, name) {
        let local = if current.id.is_some() { in_engine() } else { None };
        return Ok(local.unwrap_or_else(|| Location::Registry(current.clone())));
    }
    match in_engine() {
        Some(location) => Ok(location),
        None if policy == PullPolicy::Never => bail!("it is not on this host, and `pull_policy` is never"),
        None => Ok(Location::Registry(in_registry.await?)),
    }
}

fn find_in_engine(name: &str, architecture: Architecture) -> Option<Location> {
    [Engine::Docker, Engine::Podman].into_iter().find_map(|engine| {
        let (id, actual) = engine::identify(engine, name).ok()?;
        if actual == architecture.as_str() { Some(Location::Engine(engine, id)) } else { None }
    })
}

#[cfg(test)]
mod tests {
    use super::PullPolicy::{Always, Missing, Never};
    use super::*;

    #[tokio::test]
    async fn an_image_comes_from_the_first_place_that_applies() {
        for (policy, places, expected) in [
            (Always, "account pinned engine public", Some("account")),
            (Missing, "pinned engine public", Some("pinned")),
            (Missing, "uploaded engine public", Some("engine")),
            (Missing, "uploaded public", Some("uploaded")),
            (Missing, "renamed engine public", Some("engine")),
            (Missing, "renamed public", Some("public")),
            (Missing, "renamed", None),
            (Always, "pinned engine public", Some("public")),
            (Always, "pinned engine", Some("engine")),
            (Always, "pinned", None),
            (Never, "public", None),
        ] {
            let image = |place: &str| {
                places.contains(place).then(|| Image {
                    name: if place == "renamed" { "db:1" } else { "db:2" }.to_owned(),
                    reference: format!("{place}@digest"),
                    id: (place == "uploaded").then(|| "old".to_owned()),
                    defaults: None,
                })
            };
            let deployed = DeployedService {
                registry_image: image("account"),
                current_image: ["pinned", "uploaded", "renamed"].into_iter().find_map(image),
                ..DeployedService::default()
            };
            let in_engine = || places.contains("engine").then(|| Location::Engine(Engine::Docker, "new".to_owned()));
            let found = locate("db:2", policy, &deployed, in_engine, async { image("public").context("absent") }).await;
            let expected = match expected {
                Some("engine") => in_engine(),
                place => place.and_then(image).map(Location::Registry),
            };
            assert_eq!(found.ok(), expected, "{policy:?} {places}");
        }
    }
}
