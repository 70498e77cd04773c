//! Tests for converting NodeClaims to claim states.
//!
//! A NodeClaim requests a machine for a node. The autoscaler distinguishes a machine that never started (`Declined`,
//! retried with a backoff) from one that was lost later (`Failed`). `pod_range` is the third octet of the Pod CIDR.

use super::convert;
use crate::claim_summary::ClaimState;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

fn object<K: DeserializeOwned>(value: Value) -> K {
    test_support::from_value(value).unwrap()
}

#[test]
fn failed_claim_counts_as_declined_unless_its_node_joined() {
    let claim = |status: Value| {
        let spec = json!({"clusterName": "c", "logicalCluster": "l", "nodeName": "n", "podCidr": "10.244.7.0/24", "cpus": 1, "memoryMiB": 512});
        convert::summarize_claim(&object(
            json!({"apiVersion": "", "kind": "", "metadata": {}, "spec": spec, "status": status}),
        ))
    };
    let joined = json!([{"type": "Joined", "status": "True", "reason": "", "message": "", "lastTransitionTime": "1970-01-01T00:01:00Z"}]);
    assert_eq!(claim(json!({"phase": "Failed"})).state, ClaimState::Declined);
    assert_eq!(claim(json!({"phase": "Failed", "conditions": joined})).state, ClaimState::Failed);
    assert_eq!(claim(json!({"phase": "Failed", "declined": true, "conditions": joined})).state, ClaimState::Declined);
    assert_eq!(claim(json!({"phase": "Provisioning"})).pod_range, Some(7));
}
