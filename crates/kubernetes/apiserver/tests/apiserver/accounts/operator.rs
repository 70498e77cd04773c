//! The certificates of the operator account, whose clusters are in `root`.

use super::*;
use crate::support::get;
use api::account::{Denial, MemberRole, OPERATOR_DID, OWNERS_GROUP, ROOT};
use controller_runtime::LogicalClusters as _;
use std::time::Duration;

const LIFETIME: Duration = Duration::from_secs(600);

async fn create_root_cluster(env: &TestServer) -> String {
    let path = format!("/apis/{}/clusters", api::API_VERSION);
    let cluster = post(&controller(env), &path, named("shop")).await.expect(201);
    cluster["status"]["logicalCluster"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn expiring_certificates_have_no_limit_and_their_records_end_with_them() {
    let env = start().await;
    let accounts = env.server.accounts();
    let cluster = create_root_cluster(&env).await;
    for _ in 0..501 {
        accounts.issue_certificate(&cluster, OPERATOR_DID, Some(LIFETIME), "socket").await.unwrap();
    }
    accounts.issue_member_certificate(&cluster, ALICE, MemberRole::View, LIFETIME, "member a b").await.unwrap();
    let (_, brief) = accounts.issue_certificate(&cluster, OPERATOR_DID, Some(Duration::ZERO), "socket").await.unwrap();
    while jiff::Timestamp::now().as_second() <= brief.not_after.as_second() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    accounts.issue_certificate(&cluster, OPERATOR_DID, Some(LIFETIME), "socket").await.unwrap();
    let records = accounts.certificate_records(&cluster).await.unwrap();
    assert_eq!(records.len(), 503);
    assert!(records.iter().all(|record| record.serial != brief.serial));
}

#[tokio::test]
async fn a_sign_out_everywhere_revokes_only_recorded_certificates_and_blocks_nothing() {
    let env = start().await;
    let accounts = env.server.accounts();
    let cluster = create_root_cluster(&env).await;
    let groups = [GROUP_MASTERS.to_owned()];
    let unrecorded = env.server.administration().issue_credential(&cluster, "admin", &groups, LIFETIME).await.unwrap();
    let (recorded, _) = owner(&env, OPERATOR_DID, &cluster).await;
    get(&recorded, CONFIG_MAPS).await.expect(200);

    accounts.deny(OPERATOR_DID, Denial::User).await.unwrap();
    get(&recorded, CONFIG_MAPS).await.expect(401);
    get(&env.with_certificate(&unrecorded), CONFIG_MAPS).await.expect(200);
    get(&owner(&env, OPERATOR_DID, &cluster).await.0, CONFIG_MAPS).await.expect(200);
    assert!(accounts.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn nothing_else_can_pose_as_the_operator_account() {
    let env = start().await;
    let accounts = env.server.accounts();
    assert!(accounts.ensure(OPERATOR_DID, None).await.unwrap_err().message.contains("reserved"));
    assert_eq!(accounts.issue_certificate(ROOT, OPERATOR_DID, None, "").await.unwrap_err().code, 404);
    let groups = [OWNERS_GROUP.to_owned()];
    for (cluster, status) in [(ROOT.to_owned(), 403), (create_root_cluster(&env).await, 401)] {
        let unrecorded = env.server.administration().issue_credential(&cluster, "admin", &groups, LIFETIME).await;
        get(&env.with_certificate(&unrecorded.unwrap()), CONFIG_MAPS).await.expect(status);
    }
}
