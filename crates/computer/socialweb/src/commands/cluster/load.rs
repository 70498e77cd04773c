//! `cluster load`: makes an image of this host available to the Pods of one cluster, under its own name.
//!
//! The image is uploaded under a name of its own, so it replaces none for other clusters. A MutatingAdmissionPolicy in
//! the cluster writes that name into new Pods.

use super::backend::{Backend, Issued, SHORT_LIFETIME_SECS, client_inside};
use crate::commands::registry::{DefaultTag, push_archive, select_images};
use crate::engine::{self, Engine};
use crate::output::{Format, Progress};
use crate::platform::TEMP_VARIABLE;
use crate::program;
use crate::remote::printable;
use anyhow::{Context, Result, bail, ensure};
use controller_runtime::{ApiKind, Client, Patch};
use data_encoding::HEXLOWER;
use gateway_protocol::tokens::{LOADED_IMAGE_PREFIX, loaded_image_tag};
use oci::archive::Archive;
use oci::{Architecture, DEFAULT_REGISTRY, ImageOptions, Reference};
use registry_protocol::LOADED_IMAGE_ANNOTATION;
use serde_json::{Value, json};
use std::fs::File;
use std::path::Path;

const POLICY_GROUP: &str = "admissionregistration.k8s.io";
const ID_BYTES: usize = 6;

pub(super) async fn run(backend: &Backend, output: Format, name: &str, images: &[String]) -> Result<()> {
    let cluster = backend.get(name).await?;
    let opened = images.iter().map(|image| LocalImage::open(image)).collect::<Result<Vec<_>>>()?;
    let Issued { access, serial, .. } = backend.issue(name, Some(SHORT_LIFETIME_SECS)).await?;
    let client = client_inside(&cluster, access)?;
    for image in opened {
        image.load(backend, name, &client).await?;
    }
    if let Some(serial) = serial {
        // The key is discarded, so a failure is harmless.
        let _ = backend.revoke_kubeconfig(name, &serial).await;
    }
    output.print(&json!({"cluster": name, "loaded": images}), || {
        format!("new Pods of cluster {name} use the loaded {}", images.join(", "))
    })
}

/// The archive of an image of this host.
pub(super) struct LocalImage {
    name: Reference,
    /// The further names that the archive gives it.
    aliases: Vec<Reference>,
    archive: File,
}

impl LocalImage {
    /// `argument` is an archive, or the name of an image in Docker or Podman.
    pub(super) fn open(argument: &str) -> Result<Self> {
        let path = Path::new(argument);
        if path.is_file() {
            return Self::from_archive(path).with_context(|| format!("cannot load {argument}"));
        }
        ensure!(
            engine::is_image_name(argument) && !engine::is_id(argument),
            "{argument:?} is neither a file nor the name of an image, such as shop:dev"
        );
        let mut failures = String::new();
        for engine in [Engine::Docker, Engine::Podman] {
            match engine::architecture(engine, argument) {
                Ok(architecture) => {
                    warn_about_architecture(argument, &architecture);
                    return Self::from_engine(engine, argument);
                }
                Err(error) => failures.push_str(&format!("\n  {}: {error:#}", engine.program())),
            }
        }
        bail!("cannot find the image {argument} on this host; build it, or pass an archive{failures}")
    }

    fn from_engine(engine: Engine, name: &str) -> Result<Self> {
        let archive =
            tempfile::tempfile().with_context(|| format!("cannot create a temporary file; set {TEMP_VARIABLE}"))?;
        engine::save(engine, name, &archive).with_context(|| format!("cannot save {name}"))?;
        Ok(Self { name: Reference::parse(name, DEFAULT_REGISTRY)?, aliases: Vec::new(), archive })
    }

    fn from_archive(path: &Path) -> Result<Self> {
        let options = ImageOptions::default();
        let archive = Archive::open_any(File::open(path)?, &options, tempfile::tempfile)?;
        let images = select_images(&archive, None, &options)?;
        let [image] = &images[..] else { bail!("the archive contains {} images; save exactly one", images.len()) };
        let mut aliases = Vec::new();
        for name in &image.names {
            aliases.push(Reference::parse(name, DEFAULT_REGISTRY)?);
        }
        let name = aliases.pop().context("its image has no name; save it by its name, as in `docker save shop:dev`")?;
        if let Some(architecture) = archive.architecture(image)? {
            warn_about_architecture(&name.to_string(), architecture.as_str());
        }
        Ok(Self { name, aliases, archive: File::open(path)? })
    }

    /// Uploads the image, and writes its policy. `client` is connected to `cluster`.
    pub(super) async fn load(self, backend: &Backend, cluster: &str, client: &Client) -> Result<()> {
        let Self { name, aliases, archive } = self;
        let id = HEXLOWER.encode(&atproto::sha256(name.to_string())[..ID_BYTES]);
        let short_name = deploy::default_name(&name.repository).unwrap_or_else(|| "image".to_owned());
        let target = format!("{LOADED_IMAGE_PREFIX}{short_name}:{}", loaded_image_tag(cluster, &id));
        let login = &backend.session.login;
        let uploaded = push_archive(login, archive, &target, DefaultTag::Latest, None, &mut Progress::new()).await;
        let uploaded = uploaded.with_context(|| format!("cannot upload {name}"))?;
        let names: Vec<String> = aliases.iter().chain([&name]).flat_map(spellings).collect();
        let policy = format!("socialweb-image-{id}");
        let metadata = json!({"name": policy, "annotations": {LOADED_IMAGE_ANNOTATION: uploaded}});
        put(client, "MutatingAdmissionPolicy", "mutatingadmissionpolicies", metadata, policy_spec(&names, &uploaded))
            .await?;
        let binding = json!({"policyName": policy});
        put(
            client,
            "MutatingAdmissionPolicyBinding",
            "mutatingadmissionpolicybindings",
            json!({"name": policy}),
            binding,
        )
        .await
    }
}

fn warn_about_architecture(name: &str, architecture: &str) {
    let expected = Architecture::default();
    if program::is_client() && architecture != expected.as_str() {
        let problem = printable(&format!("{name} is built for {architecture}"));
        eprintln!("warning: {problem}; for the default nodes, build it with --platform linux/{expected}");
    }
}

/// Returns each way in which a Pod can name the image.
fn spellings(image: &Reference) -> Vec<String> {
    let mut repositories = vec![image.name()];
    if image.registry == DEFAULT_REGISTRY {
        repositories.push(image.repository.clone());
        if let Some(official) = image.repository.strip_prefix("library/") {
            repositories.extend([official.to_owned(), format!("{DEFAULT_REGISTRY}/{official}")]);
        }
    }
    let separator = if image.digest.is_some() { '@' } else { ':' };
    let mut names: Vec<String> =
        repositories.iter().map(|name| format!("{name}{separator}{}", image.selector())).collect();
    if image.selector() == "latest" {
        names.extend(repositories);
    }
    names
}

/// The policy also sets the pull policy, because manifests for kind often have `Never`.
fn policy_spec(names: &[String], uploaded: &str) -> Value {
    // A JSON string is a CEL string too.
    let configuration = |field: &str| {
        format!(
            "Object{{spec: Object.spec{{{field}: object.spec.{field}.filter(c, c.image in {}).map(c, \
             Object.spec.{field}{{name: c.name, image: {}, imagePullPolicy: 'IfNotPresent'}})}}}}",
            json!(names),
            json!(uploaded)
        )
    };
    let mutation =
        |source: String| json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": source}});
    let init_containers = format!("has(object.spec.initContainers) ? {} : Object{{}}", configuration("initContainers"));
    let mutations = [configuration("containers"), init_containers].map(mutation);
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
    json!({"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "IfNeeded", "mutations": mutations})
}

/// Creates an object, or replaces its `spec`.
async fn put(client: &Client, kind: &'static str, plural: &'static str, metadata: Value, spec: Value) -> Result<()> {
    let name = metadata["name"].as_str().unwrap_or_default();
    let objects = client.dynamic(ApiKind {
        group: POLICY_GROUP.into(),
        version: "v1".into(),
        kind: kind.into(),
        plural: plural.into(),
        namespaced: false,
    });
    let object = json!({"apiVersion": format!("{POLICY_GROUP}/v1"), "kind": kind, "metadata": metadata, "spec": spec});
    let created = objects.create("", &object).await;
    let written = match created {
        Err(error) if error.is_already_exists() => objects.patch("", name, &Patch::Merge(object)).await,
        created => created,
    };
    written.map(drop).with_context(|| format!("cannot write the {kind} {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_names_the_same_image() {
        for (name, count) in [("shop:dev", 4), ("shop", 8), ("team/shop:1", 2), ("ghcr.io/team/shop:1", 1)] {
            let image = Reference::parse(name, DEFAULT_REGISTRY).unwrap();
            let names = spellings(&image);
            assert!(names.len() == count && names.contains(&name.to_owned()), "{names:?}");
            for spelling in names {
                assert_eq!(Reference::parse(&spelling, DEFAULT_REGISTRY).unwrap(), image, "{spelling}");
            }
        }
    }
}
