//! Read-modify-write updates of cluster-scoped management objects, such as Clusters and NodeClaims. `workspace` is the
//! client for the API in which the object is stored.

use controller_runtime::{ApiResource, BoxError, Client};

/// Fetches an object, applies `mutate` and writes the result. Does nothing if the object is gone, has a different uid
/// or is unchanged. Metadata and status use separate requests, so `mutate` must change only one of them.
pub(crate) async fn update_object<K: ApiResource + PartialEq>(
    workspace: &Client,
    name: &str,
    uid: Option<&str>,
    mutate: impl FnOnce(&mut K) + Send,
) -> Result<(), BoxError> {
    let Some(before) = workspace.get::<K>("", name).await? else { return Ok(()) };
    if uid != before.metadata().uid.as_deref() {
        return Ok(());
    }
    let mut after = before.clone();
    mutate(&mut after);
    if after.metadata() != before.metadata() {
        workspace.update(&after).await?;
    } else if after != before {
        workspace.update_status(&after).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::*;
    use api::{API_VERSION, Cluster, ClusterPhase};
    use controller_runtime::FakeApi;
    use std::sync::Arc;

    #[tokio::test]
    async fn writes_only_if_changed_and_uid_matches() {
        let workspace = Client::new(Arc::new(FakeApi::default()), "root");
        let mut cluster =
            Cluster { api_version: API_VERSION.to_owned(), kind: "Cluster".to_owned(), ..Cluster::default() };
        cluster.metadata.name = Some("dev".to_owned());
        cluster.metadata.finalizers = Some(vec!["held".to_owned()]);
        let created = workspace.create(&cluster).await.unwrap();
        let uid = created.metadata.uid.as_deref();
        let read = async || workspace.get::<Cluster>("", "dev").await.unwrap().unwrap();

        update_object::<Cluster>(&workspace, "dev", uid, |_| ()).await.unwrap();
        assert_eq!(read().await, created, "an unchanged object should not be written");
        update_object::<Cluster>(&workspace, "dev", uid, |cluster| cluster.status.phase = ClusterPhase::Ready)
            .await
            .unwrap();
        assert_eq!(read().await.status.phase, ClusterPhase::Ready);
        update_object::<Cluster>(&workspace, "dev", uid, |cluster| cluster.metadata.finalizers = None).await.unwrap();
        assert_eq!(read().await.metadata.finalizers.unwrap_or_default(), Vec::<String>::new());
        let before = read().await;
        update_object::<Cluster>(&workspace, "dev", Some("stale-uid"), |cluster| {
            cluster.status.phase = ClusterPhase::Draining;
        })
        .await
        .unwrap();
        assert_eq!(read().await, before, "an object with another uid is not updated");
        update_object::<Cluster>(&workspace, "none", uid, |_| ()).await.unwrap();
    }
}
