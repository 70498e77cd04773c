//! Refuses a run that would replace an app or a secret by accident, as when its name is only inferred.
//!
//! The images `shop/web` and `blog/web` both suggest the name `web`. The second would replace the first, and get its volumes
//! and its secrets.

use super::Update;
use crate::objects::{Kind, annotation, find_container, has_url, is_managed, managed_selector};
use crate::origin::CHECKOUT_PREFIX;
use crate::{Error, Settings, elements, list_path, text};
use controller_runtime::Client;
use gateway_protocol::OWN_REGISTRY_HOST;
use oci::{DEFAULT_REGISTRY, Reference};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The annotation of a Pod template with the [`repository`] that its image had before it was uploaded.
pub(crate) const SOURCE_ANNOTATION: &str = "socialweb.computer/image-source";
const MAX_NAMED_APPS: usize = 8;

/// Returns the name of an image without its version. A local image is the same with and without the prefix that Docker or
/// Podman gives it, and in the account's registry.
pub(crate) fn repository(image: &str) -> String {
    let Ok(Reference { registry, repository, .. }) = Reference::parse(image, DEFAULT_REGISTRY) else {
        return image.to_owned();
    };
    match registry.as_str() {
        DEFAULT_REGISTRY => repository.strip_prefix("library/").unwrap_or(&repository).to_owned(),
        "localhost" | OWN_REGISTRY_HOST => repository,
        _ => format!("{registry}/{repository}"),
    }
}

/// Returns the hash of the Git repository and the path from which an image was built.
fn checkout_of(source: &str) -> Option<&str> {
    Some(source.strip_prefix(CHECKOUT_PREFIX)?.split_once('/')?.0)
}

/// A directory can get its remote after its first run.
fn without_checkout(source: &str) -> &str {
    source.strip_prefix(CHECKOUT_PREFIX).and_then(|rest| rest.split_once('/')).map_or(source, |(_, name)| name)
}

/// The repositories that identify the image of an app.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Lineage {
    /// The one from which nodes get the image. That of an upload is named after the app.
    repository: String,
    /// The one that an uploaded image had on its host. Earlier releases have not recorded it.
    source: Option<String>,
}

impl Lineage {
    pub(crate) fn of_template(template: &Value) -> Self {
        let image = text(&find_container(&template["spec"]["containers"])["image"]);
        let source = Some(annotation(template, SOURCE_ANNOTATION)).filter(|source| !source.is_empty());
        Self { repository: repository(image), source: source.map(str::to_owned) }
    }

    fn of_settings(settings: &Settings) -> Self {
        Self { repository: repository(&settings.image), source: settings.image_source.as_deref().map(repository) }
    }

    fn name(&self) -> &str {
        self.source.as_deref().unwrap_or(&self.repository)
    }

    fn continues(&self, earlier: &Self) -> bool {
        let are_both_uploads = self.source.is_some() && earlier.source.is_some();
        if let (Some(own), Some(other)) = (checkout_of(self.name()), checkout_of(earlier.name())) {
            return own == other;
        }
        without_checkout(self.name()) == without_checkout(earlier.name())
            || (!are_both_uploads && self.repository == earlier.repository)
    }
}

/// Returns a warning if the run adds an app with a stated name to a preview.
pub(crate) async fn check(client: &Client, update: &Update<'_>, is_preview: bool) -> Result<Option<String>, Error> {
    let settings = update.settings;
    let name = &settings.name;
    let is_new = update.history().is_none();
    let earlier = if is_new {
        update.remains.lineage.clone()
    } else {
        Some(Lineage::of_template(&update.before(Kind::Deployment)["spec"]["template"]))
    };
    let lineage = Lineage::of_settings(settings);
    // The user has chosen the source of a preview, and that keeps its own app.
    if let Some(earlier) = earlier
        && settings.is_name_inferred
        && !is_preview
        && !settings.image.is_empty()
        && !lineage.continues(&earlier)
    {
        let state = if is_new { "deleted app" } else { "app" };
        return Err(Error::Conflict(format!(
            "the {state} {name} has its image from {:.256}, not from {}. If this is a different app, give it another \
             name. To give this image the volumes and secrets of {name}, state that name",
            earlier.name(),
            lineage.name()
        ))
        .with_cli_hint(name_hint(name)));
    }
    // Without a lineage, nothing shows that these secrets are meant for this image.
    let secret = update.before(Kind::Secret);
    let has_variables = crate::secrets::values_of(secret).keys().any(|key| !key.starts_with('.'));
    let has_unclaimed_secrets = is_new && update.remains.lineage.is_none() && is_managed(secret) && has_variables;
    if has_unclaimed_secrets && settings.is_name_inferred && !is_preview && settings.service.is_none() {
        return Err(Error::Conflict(format!(
            "an earlier app {name} has left its secrets. If this is a different app, give it another name. To give \
             this image those secrets, state the name {name}"
        ))
        .with_cli_hint(name_hint(name)));
    }
    let removes_url = has_url(&update.before(Kind::Deployment)["spec"]["template"]) && !has_url(update.template());
    // After a conflict, the app may be the one that this run has created.
    let existed = !is_new && !update.is_submitted();
    if existed && settings.is_name_inferred && settings.service.is_none() && (settings.is_from_form || removes_url) {
        return Err(Error::Conflict(format!(
            "the app {name} exists. For a second app from this image, give it another name. To change {name}, state that name"
        ))
        .with_cli_hint(name_hint(name)));
    }
    if existed && settings.is_from_form {
        check_secrets(update)?;
    }
    if !is_preview || !is_new || settings.service.is_some() {
        return Ok(None);
    }
    let list: Value = client.get_json(&list_path("/apis/apps/v1", "deployments", &managed_selector())).await?;
    let apps = elements(&list["items"]).iter().map(|deployment| text(&deployment["metadata"]["name"]));
    let apps: Vec<&str> = apps.take(MAX_NAMED_APPS).collect();
    if apps.is_empty() {
        return Ok(None);
    }
    let problem = format!("the source of this preview has no app {name}");
    let advice = format!("to update one of its apps, state the name {}", apps.join(" or "));
    if settings.is_name_inferred {
        let error = Error::Conflict(format!("{problem}; {advice}. To add an empty app, state the name {name}"));
        return Err(error.with_cli_hint(name_hint(name)));
    }
    Ok(Some(format!("{problem}, so it starts without that cluster's volumes and secrets; {advice}")))
}

fn name_hint(name: &str) -> String {
    format!(": pass --name {name}")
}

/// A form does not show the value of a secret, so its user can replace one without noticing.
fn check_secrets(update: &Update<'_>) -> Result<(), Error> {
    let settings = update.settings;
    let container = find_container(&update.before(Kind::Deployment)["spec"]["template"]["spec"]["containers"]);
    let secrets = elements(&container["env"]).iter().filter(|variable| variable["valueFrom"].is_object());
    for name in secrets.map(|variable| text(&variable["name"])) {
        if settings.env.contains_key(name) && !settings.exposed_secrets.contains(name) {
            return Err(Error::Conflict(format!(
                "{name} is a secret, and all members could read a variable in its place; store the new value as a secret \
                 too, or agree on the app's page that it becomes visible"
            )));
        }
        if settings.secrets.get(name).is_some_and(String::is_empty) {
            return Err(Error::Invalid(format!(
                "the secret {name} would be emptied; enter its new value, or remove it"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `SOURCE>IMAGE` is an upload.
    fn lineage(description: &str) -> Lineage {
        let image = description.rsplit('>').next().unwrap().to_owned();
        let image_source = description.split_once('>').map(|(source, _)| source.to_owned());
        Lineage::of_settings(&Settings { image, image_source, ..Settings::default() })
    }

    #[test]
    fn an_image_continues_only_its_own_repository() {
        for (earlier, later, expected) in [
            ("checkout-01/web>localhost/web:1", "checkout-02/web>localhost/web:2", false),
            ("checkout-01/web>localhost/web:1", "checkout-01/web>localhost/web:2", true),
            ("web>localhost/web:1", "checkout-01/web>localhost/web:2", true),
            ("localhost/web:1", "shop/web:2>registry.socialweb.internal/web:2", true),
            ("nginx:1", "docker.io/library/nginx:2", true),
            ("localhost/shop/web:1", "localhost/blog/web:1", false),
            ("shop.test/web:1", "blog.test/web:1", false),
            ("ghcr.io/shop/web:1", "web>gateway.test/web:1", false),
            ("ghcr.io/shop/web:1", "ghcr.io/shop/web:2>gateway.test/web:1", true),
            ("shop/web:1>gateway.test/web:1", "blog/web:1>gateway.test/web:2", false),
            ("shop/web:1>localhost/web:1", "localhost/shop/web:2>localhost/web:2", true),
            ("shop/web:1>gateway.test/web:1", "gateway.test/web:1", true),
            ("gateway.test/web:1", "shop/web:1>gateway.test/web:2", true),
        ] {
            assert_eq!(lineage(later).continues(&lineage(earlier)), expected, "{earlier} {later}");
        }
    }
}
