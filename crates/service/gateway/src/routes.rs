//! The gateway's HTTP route table. The routes for renting nodes from other hosts are in the `renting` module,
//! those for SSH keys are in `ssh`, and the OCI distribution API is in `registry`.
//!
//! API methods follow XRPC, the AT Protocol's HTTP convention. Each has a reverse-DNS name (NSID) and a schema file
//! (lexicon), and is a query (GET) or a procedure (POST). The table gives each an access level. `Full` needs an account
//! in good standing, `Cleanup` also accepts a user who has revoked their own access, and `Revoke` accepts every
//! existing account. `Operator` needs the session of an account that the configuration names as an operator.

use crate::auth::Access;
use crate::methods::{AnonymousCall, Call, account, clusters, device_login, jobs, kubeconfigs, objects, trust, vms};
use crate::methods::{account_recovery, apps, commands, deploy, health, members, operator, requests, tokens};
use crate::private_sites::methods as sites;
use crate::{Result, backups, downloads, export_links, secrets};
use futures_util::future::BoxFuture;
use http::Method;
use serde_json::Value;

pub(crate) const MAX_BODY_BYTES: usize = 64 << 10;
const MAX_MANIFEST_BODY_BYTES: usize = 1 << 20;
const MAX_PROJECT_BODY_BYTES: usize = ::deploy::project::MAX_PROJECT_BYTES;
const MAX_SECRET_BODY_BYTES: usize = vault::clusters::methods::MAX_REQUEST_BYTES;

pub(crate) const CALLBACK_PATH: &str = "/oauth/callback";
/// For a client ID with this path, the consent page of the reference PDS shows only the host.
pub(crate) const CLIENT_METADATA_PATH: &str = "/oauth-client-metadata.json";
/// The client ID of the sessions from earlier releases.
pub(crate) const FORMER_CLIENT_METADATA_PATH: &str = "/oauth/client-metadata.json";

/// An HTTP route.
#[derive(Debug)]
pub struct Route {
    /// The HTTP method. A GET route also serves HEAD.
    pub method: Method,
    /// The path. One that ends with a slash is a prefix.
    pub path: &'static str,
    pub(crate) handler: Handler,
}

pub(crate) type MethodFn<C> = fn(C) -> BoxFuture<'static, Result<Value>>;

#[derive(Debug)]
pub(crate) enum Handler {
    Method { access: Access, max_body_bytes: usize, run: MethodFn<Call> },
    AnonymousMethod(MethodFn<AnonymousCall>),
    Subscription,
    KubernetesProxy,
    Terminal,
    Exec,
    Export,
    ExportLink,
    Import,
    StartSignIn,
    SignInCallback,
    ClientMetadata,
    VisitorSignIn,
    DidDocument,
    Health,
    Download,
    Console,
}

impl Route {
    const fn new(method: Method, path: &'static str, handler: Handler) -> Self {
        Self { method, path, handler }
    }

    /// Whether the route needs a session or a JWT that the user's AT Protocol server signed.
    pub fn is_authenticated(&self) -> bool {
        matches!(
            self.handler,
            Handler::Method { .. }
                | Handler::Subscription
                | Handler::KubernetesProxy
                | Handler::Terminal
                | Handler::Exec
                | Handler::Export
                | Handler::Import
        )
    }

    /// Whether only operators can use the route.
    pub fn is_for_operators(&self) -> bool {
        matches!(self.handler, Handler::Method { access: Access::Operator, .. })
    }

    /// Returns the NSID, if the route is an XRPC method.
    pub fn nsid(&self) -> Option<&'static str> {
        self.path.strip_prefix("/xrpc/")
    }
}

/// Defines the route of an XRPC query or procedure.
macro_rules! xrpc {
    ($method:ident, $nsid:literal, Anonymous, $run:path) => {
        Route::new(Method::$method, concat!("/xrpc/", $nsid), Handler::AnonymousMethod(|call| Box::pin($run(call))))
    };
    ($method:ident, $nsid:literal, $access:ident, $run:path) => {
        xrpc!($method, $nsid, $access, $run, MAX_BODY_BYTES)
    };
    ($method:ident, $nsid:literal, $access:ident, $run:path, $limit:expr) => {
        Route::new(
            Method::$method,
            concat!("/xrpc/", $nsid),
            Handler::Method { access: Access::$access, max_body_bytes: $limit, run: |call| Box::pin($run(call)) },
        )
    };
}

/// Every route of the gateway. The first one that matches a path serves it.
pub static ROUTES: &[Route] = &[
    xrpc!(POST, "com.publicdomainrelay.temp.cluster.createCluster", Full, clusters::create),
    xrpc!(POST, "com.publicdomainrelay.temp.cluster.controlPlaneUp", Full, clusters::start),
    xrpc!(POST, "com.publicdomainrelay.temp.cluster.controlPlaneDown", Cleanup, clusters::stop),
    xrpc!(POST, "com.publicdomainrelay.temp.cluster.deleteCluster", Cleanup, clusters::delete),
    xrpc!(GET, "com.publicdomainrelay.temp.cluster.listClusters", Cleanup, clusters::list),
    xrpc!(POST, "com.publicdomainrelay.temp.cluster.getKubeconfig", Full, kubeconfigs::issue),
    xrpc!(GET, "com.publicdomainrelay.temp.cluster.listKubeconfigs", Cleanup, kubeconfigs::list),
    xrpc!(POST, "com.publicdomainrelay.temp.cluster.revokeKubeconfig", Revoke, kubeconfigs::revoke),
    xrpc!(POST, "com.publicdomainrelay.temp.cluster.revokeIdentity", Revoke, account::revoke_identity),
    Route::new(Method::GET, "/xrpc/com.publicdomainrelay.temp.cluster.subscribeClusters", Handler::Subscription),
    xrpc!(POST, "computer.socialweb.k8s.kubectlApplyServerSide", Full, objects::apply_one, MAX_MANIFEST_BODY_BYTES),
    xrpc!(GET, "computer.socialweb.k8s.getJob", Full, jobs::get),
    xrpc!(GET, "computer.socialweb.gateway.getSession", Full, account::get_session),
    xrpc!(GET, "computer.socialweb.gateway.getUsage", Cleanup, account::get_usage),
    xrpc!(GET, "computer.socialweb.gateway.getWebhook", Full, crate::webhooks::get),
    xrpc!(POST, "computer.socialweb.gateway.putWebhook", Full, crate::webhooks::put),
    xrpc!(POST, "computer.socialweb.gateway.deleteWebhook", Cleanup, crate::webhooks::delete),
    xrpc!(POST, "computer.socialweb.gateway.deleteSession", Revoke, account::delete_session),
    xrpc!(POST, "computer.socialweb.gateway.deleteOtherSessions", Revoke, account::delete_other_sessions),
    xrpc!(POST, "computer.socialweb.gateway.revokeAllAccess", Revoke, account_recovery::revoke_all),
    xrpc!(GET, "computer.socialweb.gateway.getCluster", Cleanup, clusters::get),
    xrpc!(GET, "computer.socialweb.gateway.listClusterDetails", Cleanup, clusters::list_details),
    xrpc!(POST, "computer.socialweb.gateway.updateCluster", Full, clusters::update),
    xrpc!(POST, "computer.socialweb.gateway.sleepCluster", Full, clusters::sleep),
    xrpc!(POST, "computer.socialweb.gateway.wakeCluster", Full, clusters::wake),
    xrpc!(POST, "computer.socialweb.gateway.createTemporaryCluster", Full, clusters::temporary::create),
    xrpc!(GET, "computer.socialweb.gateway.getClusterAccess", Full, sites::get),
    xrpc!(POST, "computer.socialweb.gateway.updateClusterAccess", Full, sites::update),
    xrpc!(POST, "computer.socialweb.gateway.createAccessCredential", Full, sites::create_credential),
    xrpc!(POST, "computer.socialweb.gateway.revokeAccessCredential", Revoke, sites::revoke_credential),
    xrpc!(POST, "computer.socialweb.gateway.createVisitToken", Full, sites::create_visit_token),
    xrpc!(GET, "computer.socialweb.gateway.getAccessPolicy", Full, sites::get_policy),
    xrpc!(POST, "computer.socialweb.gateway.updateAccessPolicy", Full, sites::update_policy),
    xrpc!(POST, "computer.socialweb.gateway.forkCluster", Full, crate::transfers::fork),
    Route::new(Method::GET, "/xrpc/computer.socialweb.gateway.exportCluster", Handler::Export),
    xrpc!(POST, "computer.socialweb.gateway.createExportLink", Full, export_links::create),
    Route::new(Method::GET, export_links::PATH, Handler::ExportLink),
    Route::new(Method::POST, "/xrpc/computer.socialweb.gateway.importCluster", Handler::Import),
    xrpc!(GET, "computer.socialweb.gateway.listBackups", Full, backups::list),
    xrpc!(POST, "computer.socialweb.gateway.restoreCluster", Full, backups::restore),
    xrpc!(POST, "computer.socialweb.gateway.purgeCluster", Full, backups::purge),
    xrpc!(POST, "computer.socialweb.gateway.getWorkspaceKubeconfig", Full, kubeconfigs::issue_for_workspace),
    xrpc!(GET, "computer.socialweb.gateway.getNodeHistory", Cleanup, clusters::node_history),
    xrpc!(GET, "computer.socialweb.gateway.getRequests", Full, requests::get),
    xrpc!(POST, "computer.socialweb.gateway.applyManifests", Full, objects::apply_all, MAX_MANIFEST_BODY_BYTES),
    xrpc!(POST, "computer.socialweb.gateway.deleteObject", Full, objects::delete),
    xrpc!(POST, "computer.socialweb.gateway.parseManifest", Full, objects::parse, MAX_MANIFEST_BODY_BYTES),
    xrpc!(POST, "computer.socialweb.gateway.updateObject", Full, objects::update, MAX_MANIFEST_BODY_BYTES),
    xrpc!(POST, "computer.socialweb.gateway.patchObject", Full, objects::patch, MAX_MANIFEST_BODY_BYTES),
    Route::new(Method::GET, "/xrpc/computer.socialweb.gateway.execPod", Handler::Exec),
    xrpc!(POST, "computer.socialweb.gateway.deployImage", Full, deploy::deploy_image, MAX_MANIFEST_BODY_BYTES),
    xrpc!(POST, "computer.socialweb.gateway.deployProject", Full, deploy::project::deploy, MAX_PROJECT_BODY_BYTES),
    xrpc!(GET, "computer.socialweb.gateway.getRollout", Full, deploy::get_rollout),
    xrpc!(GET, "computer.socialweb.gateway.listApps", Full, apps::list),
    xrpc!(GET, "computer.socialweb.gateway.getApp", Full, apps::get),
    xrpc!(GET, "computer.socialweb.gateway.getAppLogs", Full, apps::logs),
    xrpc!(POST, "computer.socialweb.gateway.rollbackApp", Full, apps::rollback),
    xrpc!(POST, "computer.socialweb.gateway.deleteApp", Full, apps::delete),
    xrpc!(POST, "computer.socialweb.gateway.startAppCommand", Full, commands::start),
    xrpc!(GET, "computer.socialweb.gateway.getAppCommand", Full, commands::get),
    xrpc!(POST, "computer.socialweb.gateway.stopAppCommand", Full, commands::stop),
    xrpc!(POST, "computer.socialweb.gateway.createToken", Full, tokens::create),
    xrpc!(GET, "computer.socialweb.gateway.listTokens", Full, tokens::list),
    xrpc!(POST, "computer.socialweb.gateway.revokeToken", Revoke, tokens::revoke),
    xrpc!(POST, "computer.socialweb.gateway.exchangeOidcToken", Anonymous, tokens::exchange),
    xrpc!(POST, "computer.socialweb.gateway.addMember", Full, members::add),
    xrpc!(GET, "computer.socialweb.gateway.listMembers", Cleanup, members::list),
    xrpc!(POST, "computer.socialweb.gateway.removeMember", Revoke, members::remove),
    xrpc!(GET, "computer.socialweb.gateway.listMemberships", Full, members::list_own),
    xrpc!(POST, "computer.socialweb.gateway.createInvitation", Full, members::invitations::create),
    xrpc!(GET, "computer.socialweb.gateway.listInvitations", Cleanup, members::invitations::list),
    xrpc!(POST, "computer.socialweb.gateway.revokeInvitation", Revoke, members::invitations::revoke),
    xrpc!(POST, "computer.socialweb.gateway.getInvitation", Full, members::invitations::get),
    xrpc!(POST, "computer.socialweb.gateway.acceptInvitation", Full, members::invitations::accept),
    xrpc!(GET, "computer.socialweb.gateway.listClusterHealth", Full, health::list),
    xrpc!(GET, "computer.socialweb.gateway.listBidders", Full, trust::list_bidders),
    xrpc!(GET, "computer.socialweb.gateway.listAccounts", Operator, operator::list_accounts),
    xrpc!(GET, "computer.socialweb.gateway.getAccount", Operator, operator::get_account),
    xrpc!(POST, "computer.socialweb.gateway.updateAccount", Operator, operator::update_account),
    xrpc!(GET, "computer.socialweb.gateway.getDoctorReport", Operator, operator::doctor_report),
    xrpc!(GET, "computer.socialweb.gateway.getAccountRequests", Operator, requests::get_for_operator),
    xrpc!(GET, "computer.socialweb.gateway.listSecrets", Full, secrets::list),
    xrpc!(GET, "computer.socialweb.gateway.getSecret", Full, secrets::get),
    xrpc!(GET, "computer.socialweb.gateway.getSecretHistory", Full, secrets::history),
    xrpc!(POST, "computer.socialweb.gateway.putSecret", Full, secrets::put, MAX_SECRET_BODY_BYTES),
    xrpc!(POST, "computer.socialweb.gateway.rollbackSecret", Full, secrets::rollback),
    xrpc!(POST, "computer.socialweb.gateway.deleteSecret", Full, secrets::delete),
    xrpc!(POST, "computer.socialweb.gateway.undeleteSecret", Full, secrets::undelete),
    xrpc!(POST, "computer.socialweb.gateway.destroySecret", Full, secrets::destroy),
    xrpc!(POST, "computer.socialweb.gateway.purgeSecret", Full, secrets::purge),
    xrpc!(GET, "computer.socialweb.gateway.listImages", Full, crate::registry::images::list),
    xrpc!(POST, "computer.socialweb.gateway.deleteImage", Full, crate::registry::images::delete),
    xrpc!(POST, "computer.socialweb.gateway.setImageRetention", Full, crate::registry::images::set_retention),
    xrpc!(POST, "computer.socialweb.gateway.createRegistryToken", Full, crate::registry::tokens::create),
    xrpc!(GET, "computer.socialweb.gateway.listRegistryTokens", Full, crate::registry::tokens::list),
    xrpc!(POST, "computer.socialweb.gateway.revokeRegistryToken", Revoke, crate::registry::tokens::revoke),
    xrpc!(GET, "computer.socialweb.gateway.getTrust", Full, trust::get),
    xrpc!(POST, "computer.socialweb.gateway.resolveAccounts", Full, trust::resolve_accounts),
    xrpc!(POST, "computer.socialweb.gateway.updateTrust", Full, trust::update),
    xrpc!(GET, "computer.socialweb.gateway.describeGateway", Anonymous, crate::operator_info::describe_gateway),
    xrpc!(GET, "computer.socialweb.gateway.describeSignIn", Anonymous, crate::issuers::flow::describe),
    xrpc!(POST, "computer.socialweb.gateway.createConsoleLink", Full, crate::console_link::create),
    xrpc!(POST, "computer.socialweb.gateway.startDeviceLogin", Anonymous, device_login::start),
    xrpc!(GET, "computer.socialweb.gateway.getDeviceLogin", Full, device_login::get),
    xrpc!(POST, "computer.socialweb.gateway.approveDeviceLogin", Full, device_login::approve),
    xrpc!(POST, "computer.socialweb.gateway.pollDeviceLogin", Anonymous, device_login::poll),
    xrpc!(POST, "computer.socialweb.vm.requestVm", Full, vms::request, vms::MAX_REQUEST_BYTES),
    xrpc!(GET, "computer.socialweb.vm.getVm", Cleanup, vms::get),
    xrpc!(GET, "computer.socialweb.vm.listVms", Cleanup, vms::list),
    xrpc!(POST, "computer.socialweb.vm.releaseVm", Cleanup, vms::release),
    xrpc!(POST, "computer.socialweb.vm.renewVm", Full, vms::renew),
    xrpc!(POST, "computer.socialweb.vm.startService", Full, vms::start_service),
    xrpc!(POST, "computer.socialweb.vm.getSshKey", Full, vms::ssh_key),
    xrpc!(GET, "computer.socialweb.vm.getStunServer", Full, vms::stun_server),
    xrpc!(POST, "computer.socialweb.vm.connectTunnel", Full, vms::connect_tunnel),
    Route::new(Method::GET, "/xrpc/computer.socialweb.vm.openTerminal", Handler::Terminal),
    Route::new(Method::GET, "/k8s/", Handler::KubernetesProxy),
    Route::new(Method::POST, "/oauth/login", Handler::StartSignIn),
    Route::new(Method::GET, CALLBACK_PATH, Handler::SignInCallback),
    Route::new(Method::GET, crate::issuers::CALLBACK_PREFIX, Handler::SignInCallback),
    Route::new(Method::GET, CLIENT_METADATA_PATH, Handler::ClientMetadata),
    Route::new(Method::GET, FORMER_CLIENT_METADATA_PATH, Handler::ClientMetadata),
    Route::new(Method::GET, "/.well-known/did.json", Handler::DidDocument),
    Route::new(Method::GET, api::access::tickets::SIGN_IN_PATH, Handler::VisitorSignIn),
    Route::new(Method::GET, "/healthz", Handler::Health),
    Route::new(Method::GET, downloads::PAGE_PATH, Handler::Download),
    Route::new(Method::GET, downloads::FILES_PATH, Handler::Download),
    Route::new(Method::GET, "/", Handler::Console),
];

pub(crate) fn find(path: &str) -> Option<&'static Route> {
    ROUTES.iter().find(|route| path == route.path || (route.path.ends_with('/') && path.starts_with(route.path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test's file")]
    fn every_method_has_a_lexicon_of_its_type() {
        for route in ROUTES {
            let Some(nsid) = route.nsid() else { continue };
            let file = format!("{}/../../../lexicons/{}.json", env!("CARGO_MANIFEST_DIR"), nsid.replace('.', "/"));
            let lexicon: Value = serde_json::from_slice(&std::fs::read(file).expect(nsid)).unwrap();
            assert_eq!(lexicon["id"], nsid);
            assert_eq!(lexicon["defs"]["main"]["type"] == "procedure", route.method == Method::POST, "{nsid}");
        }
    }
}
