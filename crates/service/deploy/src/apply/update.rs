//! The current and the desired objects of one app, and the writes that lead from the former to the latter.

use super::base::Base;
use super::unchanged::is_same_template;
use super::{other_apps, read, read_after_deletion};
use crate::objects::{self, Kind, Objects};
use crate::releases::{Draft, History};
use crate::remains::Remains;
use crate::{Error, NAMESPACE, Outcome, Settings, claims, private_urls, secrets, urls};
use api::Cluster;
use api::access::AccessMode;
use controller_runtime::Client;
use jiff::Timestamp;
use serde_json::Value;

pub(crate) struct Update<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) desired: Objects,
    pub(super) base: Base,
    /// Empty unless the app is new.
    pub(super) remains: Remains,
    cluster: &'a Cluster,
    current: Objects,
    now: Timestamp,
}

impl<'a> Update<'a> {
    /// Without a client, the cluster is empty.
    pub(crate) async fn read(
        client: Option<&Client>,
        cluster: &'a Cluster,
        settings: &'a Settings,
        now: Timestamp,
    ) -> Result<Self, Error> {
        let mut current = Objects::new();
        let mut base = Base::default();
        let mut remains = Remains::default();
        let mut completed = settings.clone();
        if let Some(client) = client {
            current = read_after_deletion(client, settings).await?;
            if settings.service.is_none() && !current.contains_key(&(Kind::Deployment, settings.name.clone())) {
                remains = Remains::read(client, &settings.name).await?;
                remains.add_volumes(&mut completed);
            }
            if completed.volumes != settings.volumes {
                current = read(client, &completed).await?;
            }
            base = Base::read(client, settings, &current).await?;
            if let Some([_, replicas]) = base.pending.as_ref().and_then(|trial| trial.replicas) {
                completed.replicas = completed.replicas.or(u32::try_from(replicas).ok());
            }
            other_apps::check_domains(client, settings).await?;
        }
        let mut desired = objects::build(&completed, cluster, &base.objects, now)?;
        let ingress_key = (Kind::Ingress, settings.name.clone());
        let gets_url = desired.contains_key(&ingress_key) && !current.contains_key(&ingress_key);
        if let Some(client) = client
            && gets_url
            && settings.name == crate::name_of(cluster)
        {
            other_apps::check_no_front(client).await?;
        }
        if let Some(client) = client
            && gets_url
            && settings.service.is_none()
            && settings.url_access.is_none()
        {
            let was_private = remains.has_private_url || private_urls::is_private_in(&current, &settings.name);
            if was_private || private_urls::is_further_app(client, cluster, &settings.name).await? {
                private_urls::set_access(&mut desired, &settings.name, AccessMode::Private);
            }
        }
        Ok(Self { settings, desired, base, remains, cluster, current, now })
    }

    fn get<'b>(&self, objects: &'b Objects, kind: Kind) -> &'b Value {
        let app = &self.settings.name;
        let name = if kind == Kind::Secret { secrets::shared_name(app) } else { app.clone() };
        objects.get(&(kind, name)).unwrap_or(&Value::Null)
    }

    /// The object of the release from which the run starts, or null.
    pub(crate) fn before(&self, kind: Kind) -> &Value {
        self.get(&self.base.objects, kind)
    }

    pub(crate) fn after(&self, kind: Kind) -> &Value {
        self.get(&self.desired, kind)
    }

    /// The template and the secret values of the release that the run replaces. Unlike [`Self::before`], that can be a
    /// pending release.
    pub(crate) fn replaced_release(&self) -> (&Value, secrets::Values) {
        if let Some(history) = self.history()
            && let Some(values) = &self.base.pending_values
        {
            return (&history.current().template, values.clone());
        }
        (&self.before(Kind::Deployment)["spec"]["template"], secrets::values_of(self.before(Kind::Secret)))
    }

    pub(crate) fn template(&self) -> &Value {
        &self.after(Kind::Deployment)["spec"]["template"]
    }

    pub(crate) fn history(&self) -> Option<&History> {
        self.base.history.as_ref()
    }

    /// The URL that the app has after the run.
    pub(crate) fn url(&self) -> Option<String> {
        let ingress = self.desired.get(&(Kind::Ingress, self.settings.name.clone()))?;
        objects::address(self.cluster, &self.settings.name, ingress).map(|address| address.url)
    }

    pub(crate) fn set_urls(&mut self, urls: &urls::Urls) {
        if let Some(deployment) = self.desired.get_mut(&(Kind::Deployment, self.settings.name.clone())) {
            urls::set_values(&mut deployment["spec"]["template"], urls);
        }
    }

    /// Whether the release that runs has worked, and a new one would equal it.
    pub(crate) fn is_unchanged(&self) -> bool {
        let before = &self.before(Kind::Deployment)["spec"];
        let values = secrets::values_of(self.after(Kind::Secret));
        self.history().is_some_and(|history| history.current().outcome == Outcome::Worked)
            && before["replicas"] == self.after(Kind::Deployment)["spec"]["replicas"]
            && is_same_template(&before["template"], self.template())
            && values == secrets::values_of(self.before(Kind::Secret))
            && values == self.base.secrets.release_values().cloned().unwrap_or_default()
    }

    /// Makes the Deployment that exists the desired one.
    pub(super) fn keep_release(&mut self) {
        self.desired.insert((Kind::Deployment, self.settings.name.clone()), self.before(Kind::Deployment).clone());
    }

    /// Whether an earlier attempt has submitted the release, before a later write has conflicted.
    pub(super) fn is_submitted(&self) -> bool {
        let submitted_at = self.now.to_string();
        let mut records = self.history().into_iter().flat_map(|history| &history.records);
        records.any(|record| record.deployed_at() == submitted_at)
    }

    /// Returns `None` if the release is submitted already.
    pub(crate) fn draft(&self) -> Option<Draft> {
        if self.is_submitted() {
            return None;
        }
        Some(self.base.draft(self.cluster, self.settings, &self.desired))
    }

    /// The claims that do not exist yet, by name.
    pub(crate) fn new_claims(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.desired.iter().filter(|(key, _)| self.is_new_claim(key)).map(|((_, name), claim)| (name, claim))
    }

    fn is_new_claim(&self, key: &(Kind, String)) -> bool {
        key.0 == Kind::PersistentVolumeClaim && !self.current.contains_key(key)
    }

    /// Returns the present and the desired form of each claim whose volume the run expands.
    pub(super) fn expansions(&self) -> impl Iterator<Item = (&Value, &Value)> {
        let claims = self.desired.iter().filter(|(key, _)| key.0 == Kind::PersistentVolumeClaim);
        let pairs = claims.filter_map(|(key, desired)| Some((self.current.get(key)?, desired)));
        pairs.filter(|(current, desired)| claims::is_expansion(current, desired))
    }

    pub(crate) async fn expand_claims(&self, client: &Client) -> Result<(), Error> {
        for (current, desired) in self.expansions().collect::<Vec<_>>() {
            claims::expand(client, current, desired).await?;
        }
        Ok(())
    }

    /// Writes the objects. Without a draft, the Deployment stays as it is.
    pub(crate) async fn write(&self, client: &Client, mut draft: Option<Draft>) -> Result<(), Error> {
        let Self { base, current, .. } = self;
        claims::create(client, &self.new_claims().map(|(_, claim)| claim).collect::<Vec<_>>()).await?;
        self.expand_claims(client).await?;
        for (key, object) in self.desired.iter().filter(|(key, _)| !self.is_new_claim(key)) {
            let (kind, name) = key;
            let api = client.dynamic(kind.api_kind());
            match (kind, current.get(key)) {
                (Kind::Secret, _) if base.has_working_release() => {}
                (Kind::Secret, existing) => {
                    let values = secrets::values_of(object);
                    let keys = secrets::differing_keys(&existing.map(secrets::values_of).unwrap_or_default(), &values);
                    base.secrets.update_shared(client, &keys, &values).await?;
                }
                (Kind::Deployment, _) => {
                    if let Some(draft) = draft.take() {
                        draft.submit(client, &base.secrets, self.now).await?;
                    }
                }
                (Kind::PersistentVolumeClaim, Some(existing)) if claims::is_expansion(existing, object) => {}
                (_, Some(existing)) if existing == object => {}
                (_, Some(_)) => drop(api.update(NAMESPACE, name, object).await?),
                (_, None) => drop(api.create(NAMESPACE, object).await?),
            }
        }
        Ok(())
    }
}
