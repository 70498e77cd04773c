//! The resource definitions of Workspace, WorkspaceType and LogicalCluster.

use super::{CORE_GROUP, LogicalCluster, PATH_ANNOTATION, Workspace, WorkspaceType, rules};
use crate::account::{DID_ANNOTATION, HANDLE_ANNOTATION};
use crate::definitions::{age, column, computed_column, definition};
use crate::{GROUP, KUBECONFIG, TENANCY_GROUP, USAGE, VERSION};
use apimachinery::definition::{ConnectSubresource, GroupVersionKind, ResourceDefinition, Rules};
use apimachinery::schema::convert::{Components, Converter};

pub(crate) fn build() -> [ResourceDefinition; 3] {
    let mut converter = Converter::default();
    converter.add::<Workspace>();
    converter.add::<WorkspaceType>();
    converter.add::<LogicalCluster>();
    let components = converter.finish();
    [workspace(&components), workspace_type(&components), logical_cluster(&components)]
}

fn workspace(components: &Components) -> ResourceDefinition {
    let mut workspace = definition(components, "Workspace", "workspaces", rules::WORKSPACE);
    workspace.gvk.group = TENANCY_GROUP.into();
    workspace.names.short_names = vec!["ws".into()];
    let subresource = |name: &str, kind: &str, verb: &str| ConnectSubresource {
        name: name.into(),
        kind: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: kind.into() },
        verbs: vec![verb.into()],
    };
    workspace.subresources.connect =
        vec![subresource(KUBECONFIG, "Kubeconfig", "create"), subresource(USAGE, "AccountUsage", "get")];
    workspace.columns = vec![
        computed_column("Handle", "The owner's handle.", |object, _| {
            object["metadata"]["annotations"][HANDLE_ANNOTATION].clone()
        }),
        computed_column("DID", "The owner's DID.", |object, _| {
            object["metadata"]["annotations"][DID_ANNOTATION].clone()
        }),
        column("Phase", "string", ".status.phase", 0, "Lifecycle phase of the workspace."),
        column("Logical cluster", "string", ".spec.cluster", 1, "Name of the workspace on the server."),
        column("Type", "string", ".spec.type.name", 1, "Name of the WorkspaceType."),
        column("URL", "string", ".spec.URL", 1, "The URL of the workspace."),
        age(),
    ];
    workspace
}

fn workspace_type(components: &Components) -> ResourceDefinition {
    let mut workspace_type = definition(components, "WorkspaceType", "workspacetypes", rules::WORKSPACE_TYPE);
    workspace_type.gvk.group = TENANCY_GROUP.into();
    workspace_type.columns = vec![
        column("Initializer", "boolean", ".spec.initializer", 0, "Whether new workspaces wait for a controller."),
        age(),
    ];
    workspace_type
}

fn logical_cluster(components: &Components) -> ResourceDefinition {
    let mut cluster = definition(components, "LogicalCluster", "logicalclusters", Rules::default());
    cluster.gvk.group = CORE_GROUP.into();
    cluster.verbs = ["get", "list", "patch", "update", "watch"].map(String::from).into();
    cluster.columns = vec![
        computed_column("Path", "The path of the workspace.", |object, _| {
            object["metadata"]["annotations"][PATH_ANNOTATION].clone()
        }),
        column("Phase", "string", ".status.phase", 0, "Lifecycle phase of the workspace."),
        column("URL", "string", ".status.URL", 0, "The URL of the workspace."),
        age(),
    ];
    cluster
}
