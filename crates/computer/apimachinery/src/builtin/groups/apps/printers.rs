//! Table columns of the `apps` kinds.

use crate::builtin::common::columns::{NONE, age, count, labels, name, number, string, workload};
use crate::builtin::common::value::{flag, int, list, text};
use crate::definition::PrinterColumn;

pub(crate) fn deployment() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name(),
        string("Ready", "Number of the pod with ready state.", |o, _| {
            let desired = int(&o["spec"], "replicas").unwrap_or(0);
            format!("{}/{desired}", count(&o["status"], "readyReplicas")).into()
        }),
        string("Up-to-date", "Pods that have the desired template.", |o, _| count(&o["status"], "updatedReplicas")),
        string("Available", "Pods that have been ready for long enough.", |o, _| {
            count(&o["status"], "availableReplicas")
        }),
        age(),
    ];
    columns.extend(workload());
    columns
}

pub(crate) fn replica_set() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name(),
        number("Desired", "Number of desired pods.", |o, _| count(&o["spec"], "replicas")),
        number("Current", "Most recently observed number of pods.", |o, _| count(&o["status"], "replicas")),
        number("Ready", "Pods with a Ready condition.", |o, _| count(&o["status"], "readyReplicas")),
        age(),
    ];
    columns.extend(workload());
    columns
}

pub(crate) fn stateful_set() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name(),
        string("Ready", "Number of the pod with ready state.", |o, _| {
            let desired = int(&o["spec"], "replicas").unwrap_or(0);
            format!("{}/{desired}", count(&o["status"], "readyReplicas")).into()
        }),
        age(),
    ];
    let [containers, images, _] = workload();
    columns.extend([containers, images]);
    columns
}

pub(crate) fn daemon_set() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name(),
        number("Desired", "Nodes that should run the pod.", |o, _| count(&o["status"], "desiredNumberScheduled")),
        number("Current", "Eligible nodes that run the pod.", |o, _| count(&o["status"], "currentNumberScheduled")),
        number("Ready", "Nodes where the pod is ready.", |o, _| count(&o["status"], "numberReady")),
        number("Up-to-date", "Nodes that run the updated pod.", |o, _| count(&o["status"], "updatedNumberScheduled")),
        number("Available", "Nodes where the pod is available.", |o, _| count(&o["status"], "numberAvailable")),
        string("Node Selector", "Labels of the nodes that run the pod.", |o, _| {
            labels(&o["spec"]["template"]["spec"], "nodeSelector").into()
        }),
        age(),
    ];
    columns.extend(workload());
    columns
}

pub(crate) fn controller_revision() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Controller", "Controller of the object.", |o, _| {
            let owners = list(&o["metadata"], "ownerReferences");
            let Some(owner) = owners.iter().find(|owner| flag(owner, "controller")) else {
                return NONE.into();
            };
            let (api_version, kind) = (text(owner, "apiVersion"), text(owner, "kind").to_lowercase());
            let group = api_version.split_once('/').map_or("", |(group, _)| group);
            let dot = if group.is_empty() { "" } else { "." };
            format!("{kind}{dot}{group}/{}", text(owner, "name")).into()
        }),
        string("Revision", "Revision of the state.", |o, _| count(o, "revision")),
        age(),
    ]
}
