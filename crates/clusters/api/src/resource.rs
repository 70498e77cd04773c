//! Implements the `k8s_openapi` traits for the kinds of this crate. None of them is namespaced.

use crate::{API_VERSION, Cluster, GROUP, NodeClaim, TENANCY_GROUP, VERSION, Workspace};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};

impl Resource for Cluster {
    const API_VERSION: &'static str = API_VERSION;
    const GROUP: &'static str = GROUP;
    const KIND: &'static str = "Cluster";
    const VERSION: &'static str = VERSION;
    const URL_PATH_SEGMENT: &'static str = "clusters";
    type Scope = ClusterResourceScope;
}

impl Metadata for Cluster {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl Resource for NodeClaim {
    const API_VERSION: &'static str = API_VERSION;
    const GROUP: &'static str = GROUP;
    const KIND: &'static str = "NodeClaim";
    const VERSION: &'static str = VERSION;
    const URL_PATH_SEGMENT: &'static str = "nodeclaims";
    type Scope = ClusterResourceScope;
}

impl Metadata for NodeClaim {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl Resource for Workspace {
    const API_VERSION: &'static str = "tenancy.kcp.io/v1alpha1";
    const GROUP: &'static str = TENANCY_GROUP;
    const KIND: &'static str = "Workspace";
    const VERSION: &'static str = VERSION;
    const URL_PATH_SEGMENT: &'static str = "workspaces";
    type Scope = ClusterResourceScope;
}

impl Metadata for Workspace {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
