//! The step in which a restore in place keeps the writes from before its backup, and removes a later one.

use super::{Application, CONFIG_MAPS, MISSING_VALUE, value_of};
use crate::deployment::Host;
use crate::gateway::{REQUEST_TIMEOUT, with_timeout};
use crate::journal::Violation;
use anyhow::{Result, ensure};
use atproto::http::Request;
use serde_json::{Value, json};

impl Application<'_> {
    /// The operator restores, because an account may start only a few restores in an hour.
    pub(crate) fn restore_in_place(&self, replica: &Host) -> Result<()> {
        let cluster = &self.cluster;
        let mut attempts = 0;
        let key = self.journal.retry(format_args!("restore {cluster} in place"), || {
            // The write of an earlier attempt may arrive after the restore, and its backup may have expired.
            attempts += 1;
            let key = format!("unsaved{attempts}");
            // An interrupted restore must leave either the old or the new content, which both have all keys.
            self.verify().map_err(|error| Violation(format!("{error:#}")))?;
            let backup = replica.back_up()?;
            self.write_file(&key, value_of(&key))?;
            let object = json!({"metadata": {"name": key}});
            with_timeout(REQUEST_TIMEOUT, self.client.post_json::<Value>(CONFIG_MAPS, &object))?;
            let input = json!({"source": cluster, "backup": backup, "inPlace": true});
            let restored = replica.restore_for(self.session, input)?;
            ensure!(restored["undoBackup"].is_string(), Violation(format!("it cannot be undone: {restored}")));
            Ok(key)
        })?;
        self.verify()?;
        self.journal.retry(format_args!("see that the restore of {cluster} has removed {key}"), || {
            let list = self.get(&format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3D{key}"))?;
            ensure!(list["items"] == json!([]), Violation("the ConfigMap remains".into()));
            let response = self.session.send(Request::get(self.url.join(&key)?))?;
            ensure!(!response.status.is_success(), Violation("the value remains on the volume".into()));
            let body = String::from_utf8_lossy(&response.body);
            ensure!(body == MISSING_VALUE, "{}: {body}", response.status);
            Ok(())
        })
    }
}
