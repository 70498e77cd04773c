//! Decides what a member may do. A member reaches only the routes that [`reach`] lists.
//!
//! Each route of [`Reach::Cluster`] must find its clusters through [`Caller::cluster`](crate::auth::Caller::cluster) or
//! [`Caller::clusters`](crate::auth::Caller::clusters), which compare the role in each one.

use super::{Membership, lacks_role};
use crate::permissions::{DEPLOYMENT_TAG_PREFIX, is_upload, pushed_name};
use crate::{Error, ErrorKind, Result};
use api::account::MemberRole::{self, Admin, Edit, View};
use http::Method;

/// The part of an account that a route uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The route concerns the caller, whichever account they have selected.
    Personal,
    /// It needs the role in each cluster that it uses.
    Cluster(MemberRole),
    /// It needs the role in the whole account.
    Account(MemberRole),
    /// It reads or writes images. See [`check_registry_request`].
    Registry,
    /// No member may call it.
    Owner,
}

pub(crate) fn reach(path: &str) -> Reach {
    if image_registry::api::is_route(path) {
        return Reach::Registry;
    }
    if path.starts_with("/k8s/") {
        return Reach::Cluster(View);
    }
    if crate::ssh::is_route(path) || path.starts_with("/xrpc/computer.socialweb.vm.") {
        return Reach::Personal;
    }
    match path.rsplit('.').next().unwrap_or_default() {
        "getSession" | "deleteSession" | "deleteOtherSessions" => Reach::Personal,
        "revokeIdentity" | "revokeAllAccess" => Reach::Personal,
        "getDeviceLogin" | "approveDeviceLogin" | "listMemberships" => Reach::Personal,
        "getInvitation" | "acceptInvitation" | "createConsoleLink" => Reach::Personal,
        "createRegistryToken" | "listRegistryTokens" | "revokeRegistryToken" => Reach::Personal,
        "getTrust" | "updateTrust" | "resolveAccounts" | "listBidders" => Reach::Personal,
        "listAccounts" | "getAccount" | "updateAccount" | "getDoctorReport" | "getAccountRequests" => Reach::Personal,

        "listClusters" | "listClusterDetails" | "listClusterHealth" | "subscribeClusters" => Reach::Cluster(View),
        "getCluster" | "getNodeHistory" | "getRequests" | "getJob" => Reach::Cluster(View),
        "getRollout" | "listApps" | "getApp" | "getAppLogs" | "getAppCommand" => Reach::Cluster(View),
        "getKubeconfig" | "listKubeconfigs" | "revokeKubeconfig" => Reach::Cluster(View),
        // A member may leave. The method checks the removal of any other.
        "listMembers" | "removeMember" => Reach::Cluster(View),

        "createCluster" | "controlPlaneUp" | "sleepCluster" | "wakeCluster" => Reach::Cluster(Edit),
        "deployImage" | "rollbackApp" | "deleteApp" | "execPod" => Reach::Cluster(Edit),
        "deployProject" | "startAppCommand" | "stopAppCommand" => Reach::Cluster(Edit),
        "kubectlApplyServerSide" | "applyManifests" => Reach::Cluster(Edit),
        "parseManifest" | "updateObject" | "patchObject" | "deleteObject" => Reach::Cluster(Edit),
        "listSecrets" | "getSecret" | "getSecretHistory" | "putSecret" => Reach::Cluster(Edit),
        "rollbackSecret" | "deleteSecret" | "undeleteSecret" => Reach::Cluster(Edit),

        "updateCluster" | "controlPlaneDown" | "deleteCluster" => Reach::Cluster(Admin),
        "exportCluster" | "createExportLink" => Reach::Cluster(Admin),
        "destroySecret" | "purgeSecret" | "addMember" => Reach::Cluster(Admin),
        "createInvitation" | "listInvitations" | "revokeInvitation" => Reach::Cluster(Admin),

        // A backup with the name of a shared cluster may be that of an earlier one.
        "getUsage" | "listBackups" => Reach::Account(View),
        "forkCluster" | "createTemporaryCluster" => Reach::Account(Edit),
        "importCluster" | "restoreCluster" | "deleteImage" | "setImageRetention" => Reach::Account(Admin),
        "purgeCluster" => Reach::Account(Admin),
        "createToken" | "listTokens" | "revokeToken" => Reach::Account(Admin),
        "getWebhook" | "putWebhook" | "deleteWebhook" => Reach::Account(Admin),

        "getClusterAccess" | "createVisitToken" | "getAccessPolicy" => Reach::Cluster(View),
        "updateClusterAccess" | "createAccessCredential" | "revokeAccessCredential" => Reach::Cluster(Admin),
        "updateAccessPolicy" => Reach::Account(Admin),

        "listImages" => Reach::Registry,
        _ => Reach::Owner,
    }
}

/// Checks a route, and returns the role that it needs in each cluster.
pub(crate) fn check_route(membership: &Membership, reach: Reach) -> Result<MemberRole> {
    match reach {
        Reach::Cluster(role) if has_anywhere(membership, role) => Ok(role),
        Reach::Cluster(role) => Err(lacks_role(role, "the cluster")),
        Reach::Account(role) if membership.role(None) >= Some(role) => Ok(role),
        Reach::Account(role) => Err(lacks_role(role, "the whole account")),
        // The editor of a cluster can read any image of the account through a Pod.
        Reach::Registry if membership.role(None).is_some() || has_anywhere(membership, Edit) => Ok(View),
        Reach::Registry => Err(lacks_role(View, "the whole account")),
        Reach::Owner | Reach::Personal => {
            Err(Error::role_required("no member may do this; ask the account's owner, or switch to your own account"))
        }
    }
}

fn has_anywhere(membership: &Membership, role: MemberRole) -> bool {
    membership.grants.iter().any(|grant| grant.role >= role)
}

/// Checks a request of the OCI distribution API that has passed [`check_route`].
pub(crate) fn check_registry_request(membership: &Membership, method: &Method, path: &str) -> Result<()> {
    let account_role = membership.role(None);
    if method.is_safe() || account_role == Some(Admin) {
        return Ok(());
    }
    if method == Method::DELETE && !is_upload(path) {
        return Err(lacks_role(Admin, "the whole account"));
    }
    if !has_anywhere(membership, Edit) {
        return Err(lacks_role(Edit, "the account or a cluster"));
    }
    // Any cluster of the account may run a tag, so the editor of one cluster moves only the tags that have its name.
    if account_role < Some(Edit)
        && let Some((repository, reference)) = pushed_name(method, path)
        && !reference.contains(':')
        && !reference.starts_with(DEPLOYMENT_TAG_PREFIX)
    {
        let cluster = repository.split('/').next();
        if !membership.grants.iter().any(|grant| grant.role >= Edit && grant.cluster_name() == cluster) {
            let message = "a member of one cluster can push only to CLUSTER:TAG and CLUSTER/NAME:TAG";
            return Err(ErrorKind::Forbidden.with(message));
        }
    }
    Ok(())
}
