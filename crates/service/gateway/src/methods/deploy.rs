//! The methods that deploy an image, and report its rollout.

pub(crate) mod project;

use super::Call;
use super::apps::{Target, check_pod_size};
use crate::auth::Caller;
use crate::cluster::{ClusterName, check_ready};
use crate::permissions::Action;
use crate::registry::{defaults, pinning};
use crate::transfers::CopyOptions;
use crate::{CliHint as _, Error, ErrorKind, Result};
use api::Cluster;
use controller_runtime::Client;
use deploy::{ClusterSettings, Deployed, Form, Phase, Rollout, Settings};
use serde::Deserialize;
use serde_json::{Value, json};

/// `deployImage`.
pub(crate) async fn deploy_image(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        cluster: Option<ClusterName>,
        #[serde(default)]
        dry_run: bool,
        form: Option<Form>,
    }
    let Request { cluster, dry_run, form } = input.parse()?;
    let cluster_settings: ClusterSettings = input.parse()?;
    let mut settings: Settings = input.parse()?;
    let mut reservation = caller.budget.reservation();
    if let Some(form) = form {
        reservation.add_bytes(form.max_bytes()).await?;
        settings = caller.budget.compute(move || form.apply(settings)).await?;
    }
    if settings.name.is_empty() {
        settings.name = deploy::default_name(&settings.image).unwrap_or_default();
        settings.is_name_inferred = true;
    }
    settings.author = Some(super::apps::author(&caller));
    settings.normalize_domains();
    settings.validate()?;
    let cluster_name = cluster.map_or_else(|| settings.name.clone(), |name| name.to_string());
    let existing = caller.find_cluster(&cluster_name).await?;
    cluster_settings.validate(&cluster_name, existing.as_ref())?;
    if caller.permissions().is_some() {
        check_short_name_of_token(&settings, &cluster_name, existing.as_ref())?;
    }
    let warning = resolve_image(&caller, &mut settings, dry_run).await?;
    let run = Run { caller: &caller, cluster_name: &cluster_name, cluster_settings, work: settings, dry_run };
    let outcome = if existing.is_some() { run.update().await? } else { run.create().await? };
    let mut deployed = outcome.output;
    deployed.cluster_created = outcome.cluster_created;
    deployed.expires_at = outcome.expires_at;
    deployed.warnings.extend(warning);
    deployed.warnings.extend(outcome.warning);
    Ok(json!(deployed))
}

/// A token must not take a name that the account's owner may want for another cluster.
fn check_short_name_of_token(settings: &Settings, cluster_name: &str, existing: Option<&Cluster>) -> Result<()> {
    let Some(label) = settings.short_name.as_deref().filter(|label| !label.is_empty()) else { return Ok(()) };
    let mut held = existing.into_iter().flat_map(Cluster::short_hosts);
    let is_derived = label == cluster_name || label.ends_with(&format!("-{cluster_name}"));
    if is_derived || held.any(|host| host.split('.').next() == Some(label)) {
        return Ok(());
    }
    Err(ErrorKind::Forbidden.with(format!(
        "this token can take only the short name {cluster_name}, or one that ends in -{cluster_name}; set any other \
         with a login"
    )))
}

/// Pins an image of the caller's registry, and reads its declarations. Returns a warning about its name.
async fn resolve_image(caller: &Caller, settings: &mut Settings, dry_run: bool) -> Result<Option<String>> {
    if settings.image.is_empty() {
        return Ok(None);
    }
    let pinned = match pinning::pin(caller, &settings.image).await {
        // A client makes a dry run before it pushes the image.
        Err(error) if dry_run && error.kind == ErrorKind::InvalidRequest => return Ok(None),
        pinned => pinned?,
    };
    settings.image = pinned.reference;
    if let Some(digest) = pinned.digest
        && let Some(defaults) = defaults::read(caller, digest, settings.architecture.unwrap_or_default()).await?
    {
        settings.image_defaults = Some(defaults);
    }
    Ok(pinned.warning)
}

fn may_move_short_names(caller: &Caller) -> bool {
    let is_limited = |member: &crate::members::Member| member.check_account(api::account::MemberRole::Edit).is_err();
    caller.permissions().is_none() && !caller.member.as_ref().is_some_and(is_limited)
}

/// An app or a project with valid settings.
trait Work: Sync {
    type Output: Send + Sync;

    /// The manifests of the Deployments that get a release, in the output of a dry run.
    fn released(output: &Self::Output) -> Vec<&Value>;

    /// Makes a dry run for a cluster that does not exist yet. `source` is connected to the cluster that it copies.
    fn preview_new(
        &self,
        source: Option<&Client>,
        cluster_name: &str,
    ) -> impl Future<Output = Result<Self::Output>> + Send;

    fn write(
        &self,
        caller: &Caller,
        cluster: &Cluster,
        dry_run: bool,
    ) -> impl Future<Output = Result<Self::Output>> + Send;
}

impl Work for Settings {
    type Output = Deployed;

    fn released(output: &Deployed) -> Vec<&Value> {
        if output.unchanged {
            return Vec::new();
        }
        output.objects.iter().filter(|object| object["kind"] == "Deployment").collect()
    }

    async fn preview_new(&self, source: Option<&Client>, cluster_name: &str) -> Result<Deployed> {
        match source {
            Some(source) => Ok(deploy::preview_in_fork(source, cluster_name, self).await?),
            None => Ok(deploy::preview_in_new_cluster(cluster_name, self)?),
        }
    }

    async fn write(&self, caller: &Caller, cluster: &Cluster, dry_run: bool) -> Result<Deployed> {
        let client = caller.client_of(cluster);
        if !dry_run {
            deploy::claim_short_name(&caller.workspace(), &client, cluster, self, may_move_short_names(caller)).await?;
        }
        Ok(deploy::deploy(&client, cluster, self, dry_run).await?)
    }
}

/// A call that deploys to a cluster, which it creates if it is missing.
struct Run<'a, W> {
    caller: &'a Caller,
    cluster_name: &'a str,
    cluster_settings: ClusterSettings,
    work: W,
    dry_run: bool,
}

struct Outcome<T> {
    output: T,
    cluster_created: bool,
    expires_at: Option<jiff::Timestamp>,
    warning: Option<String>,
}

impl<W: Work> Run<'_, W> {
    async fn update(&self) -> Result<Outcome<W::Output>> {
        let Self { caller, cluster_settings, .. } = self;
        let cluster = caller.ready_cluster(self.cluster_name).await?;
        if cluster_settings.expires_after_seconds.is_some() {
            caller.check_expiry_change(&cluster)?;
        }
        if let Some(permissions) = caller.permissions()
            && cluster_settings.shortens_lifetime(&cluster)
        {
            permissions.check_action(Action::Delete)?;
        }
        if let Some(member) = &caller.member
            && cluster_settings.shortens_lifetime(&cluster)
        {
            member.check_cluster(self.cluster_name, Some(&cluster), api::account::MemberRole::Admin)?;
        }
        caller.check_access_change(&cluster, cluster_settings.access)?;
        let openings = cluster_settings.isolation().openings();
        caller.check_isolation_change(&cluster, openings)?;
        // Settings that the run cannot use must change nothing.
        let output = self.work.write(caller, &cluster, true).await?;
        self.check_pod_sizes(&cluster, &output).await?;
        if self.dry_run {
            return Ok(Outcome { output, cluster_created: false, expires_at: cluster.expires_at(), warning: None });
        }
        drop(output);
        let restricts_access = cluster_settings.restricts_access(&cluster);
        let restricted = cluster_settings.restrict_access(&caller.workspace(), cluster.clone()).await?;
        let warning = deploy::access::closed_ports_warning(&cluster, &restricted);
        openings.apply(&caller.workspace(), &caller.client_of(&cluster), &cluster).await?;
        let output = match self.work.write(caller, &restricted, false).await {
            Err(error) if restricts_access => {
                return Err(error.kind.with(format!("{}. The cluster is now private", error.message)));
            }
            written => written?,
        };
        let cluster = cluster_settings.apply(&caller.workspace(), restricted, false).await?;
        Ok(Outcome { output, cluster_created: false, expires_at: cluster.expires_at(), warning })
    }

    async fn create(&self) -> Result<Outcome<W::Output>> {
        let Self { caller, cluster_name, .. } = self;
        let source = self.fork_source().await?;
        let mut settings = self.cluster_settings.clone();
        if let Some(source) = &source {
            caller.check_openings(source, settings.access, settings.isolation())?;
        } else if settings.expires_after_seconds.is_some() {
            settings.access = caller.access_of_expiring(settings.access).await?;
        }
        // Settings that a first run cannot use must not leave a cluster.
        let output = self
            .work
            .preview_new(source.as_ref().map(|source| caller.client_of(source)).as_ref(), cluster_name)
            .await?;
        let mut planned = settings.new_cluster(cluster_name);
        if let Some(source) = &source {
            planned.spec.nodes.clone_from(&source.spec.nodes);
        }
        self.check_pod_sizes(&planned, &output).await?;
        if self.dry_run {
            return Ok(Outcome { output, cluster_created: true, expires_at: None, warning: None });
        }
        drop(output);
        let created = match &source {
            Some(source) => {
                let options = CopyOptions {
                    stopped: false,
                    expires_at: settings.expiry(jiff::Timestamp::now()),
                    access: settings.access,
                    outbound: settings.outbound,
                    suspend_cron_jobs: settings.suspend_cron_jobs,
                };
                caller.fork(source, cluster_name, options).await?
            }
            None => match caller.workspace().create(&settings.new_cluster(cluster_name)).await {
                // A concurrent call has created it.
                Err(error) if error.is_already_exists() => {
                    self.cluster_settings.validate(cluster_name, Some(&caller.cluster(cluster_name).await?))?;
                    return self.update().await;
                }
                created => created?,
            },
        };
        settings.apply(&caller.workspace(), created, true).await?;
        let cluster = caller.ready_cluster(cluster_name).await?;
        let written = self.work.write(caller, &cluster, false).await;
        let output = written
            .map_err(|error| error.kind.with(format!("{}. The new cluster {cluster_name} remains", error.message)))?;
        Ok(Outcome { output, cluster_created: true, expires_at: cluster.expires_at(), warning: None })
    }

    async fn check_pod_sizes(&self, cluster: &Cluster, preview: &W::Output) -> Result<()> {
        for deployment in W::released(preview) {
            let app = deployment["metadata"]["name"].as_str().unwrap_or_default();
            check_pod_size(self.caller, cluster, app, &deployment["spec"]["template"]).await?;
        }
        Ok(())
    }

    async fn fork_source(&self) -> Result<Option<Cluster>> {
        let Some(name) = self.cluster_settings.fork_of.clone() else { return Ok(None) };
        let source = self.caller.fork_source(&ClusterName::try_from(name).map_err(Error::invalid)?).await?;
        check_ready(&source)?;
        Ok(Some(source))
    }
}

/// `getRollout`.
pub(crate) async fn get_rollout(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        #[serde(default)]
        check_url: bool,
    }
    let Request { check_url } = input.parse()?;
    let Target { cluster, name } = input.parse()?;
    let cluster = caller.ready_cluster(&cluster).await?;
    let rollout = Rollout::read(&caller.client_of(&cluster), &cluster, &name).await?;
    let mut output = json!(rollout);
    // The request would wake a suspended cluster, whose Pods stay ready.
    let is_serving = rollout.phase == Phase::Ready && !cluster.is_asleep();
    if check_url
        && is_serving
        && let Some(url) = &rollout.url
        && let Some(listener) = caller.gateway.options.ingress_listener
    {
        let secret = caller.gateway.url_check_secret(&cluster, rollout.has_private_url).await?;
        output["urlCheck"] = json!(listener.check(url, rollout.health_path.as_deref(), secret.as_deref()).await);
    }
    Ok(output)
}

impl From<deploy::Error> for Error {
    fn from(error: deploy::Error) -> Self {
        match error {
            deploy::Error::Client(error) => error.into(),
            deploy::Error::WithCliHint { error, cli_hint } => Self::from(*error).with_cli_hint(cli_hint),
            deploy::Error::Conflict(_) => ErrorKind::Conflict.with(error),
            deploy::Error::NotFound(_) => ErrorKind::NotFound.with(error),
            deploy::Error::NoApp(_) => {
                ErrorKind::NotFound.with(error).with_cli_hint("; `app list` shows all apps and their clusters")
            }
            _ => Self::invalid(error),
        }
    }
}
