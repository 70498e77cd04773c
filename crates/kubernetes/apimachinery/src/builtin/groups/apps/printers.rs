//! Table columns of the `apps` kinds.

use crate::builtin::common::columns::{
    NONE, age_column, count_cell, format_labels, integer_column, name_column, string_column, workload_columns,
};
use crate::builtin::common::value::{bool_field, int_field, list_field, str_field};
use crate::definition::PrinterColumn;

pub(crate) fn deployment_columns() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name_column(),
        string_column("Ready", "Number of the pod with ready state.", |object, _| {
            let desired = int_field(&object["spec"], "replicas").unwrap_or(0);
            format!("{}/{desired}", count_cell(&object["status"], "readyReplicas")).into()
        }),
        string_column("Up-to-date", "Pods that have the desired template.", |object, _| {
            count_cell(&object["status"], "updatedReplicas")
        }),
        string_column("Available", "Pods that have been ready for long enough.", |object, _| {
            count_cell(&object["status"], "availableReplicas")
        }),
        age_column(),
    ];
    columns.extend(workload_columns());
    columns
}

pub(crate) fn replica_set_columns() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name_column(),
        integer_column("Desired", "Number of desired pods.", |object, _| count_cell(&object["spec"], "replicas")),
        integer_column("Current", "Most recently observed number of pods.", |object, _| {
            count_cell(&object["status"], "replicas")
        }),
        integer_column("Ready", "Pods with a Ready condition.", |object, _| {
            count_cell(&object["status"], "readyReplicas")
        }),
        age_column(),
    ];
    columns.extend(workload_columns());
    columns
}

pub(crate) fn stateful_set_columns() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name_column(),
        string_column("Ready", "Number of the pod with ready state.", |object, _| {
            let desired = int_field(&object["spec"], "replicas").unwrap_or(0);
            format!("{}/{desired}", count_cell(&object["status"], "readyReplicas")).into()
        }),
        age_column(),
    ];
    let [containers, images, _] = workload_columns();
    columns.extend([containers, images]);
    columns
}

pub(crate) fn daemon_set_columns() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name_column(),
        integer_column("Desired", "Nodes that should run the pod.", |object, _| {
            count_cell(&object["status"], "desiredNumberScheduled")
        }),
        integer_column("Current", "Eligible nodes that run the pod.", |object, _| {
            count_cell(&object["status"], "currentNumberScheduled")
        }),
        integer_column("Ready", "Nodes where the pod is ready.", |object, _| {
            count_cell(&object["status"], "numberReady")
        }),
        integer_column("Up-to-date", "Nodes that run the updated pod.", |object, _| {
            count_cell(&object["status"], "updatedNumberScheduled")
        }),
        integer_column("Available", "Nodes where the pod is available.", |object, _| {
            count_cell(&object["status"], "numberAvailable")
        }),
        string_column("Node Selector", "Labels of the nodes that run the pod.", |object, _| {
            format_labels(&object["spec"]["template"]["spec"], "nodeSelector").into()
        }),
        age_column(),
    ];
    columns.extend(workload_columns());
    columns
}

pub(crate) fn controller_revision_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Controller", "Controller of the object.", |object, _| {
            let owners = list_field(&object["metadata"], "ownerReferences");
            let Some(owner) = owners.iter().find(|owner| bool_field(owner, "controller")) else {
                return NONE.into();
            };
            let (api_version, kind) = (str_field(owner, "apiVersion"), str_field(owner, "kind").to_lowercase());
            let group = api_version.split_once('/').map_or("", |(group, _)| group);
            let dot = if group.is_empty() { "" } else { "." };
            format!("{kind}{dot}{group}/{}", str_field(owner, "name")).into()
        }),
        string_column("Revision", "Revision of the state.", |object, _| count_cell(object, "revision")),
        age_column(),
    ]
}
