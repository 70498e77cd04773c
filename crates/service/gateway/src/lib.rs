//! The gateway: the public API and web console through which users manage their Kubernetes clusters. Users sign in with
//! an AT Protocol account, and the API follows XRPC, that protocol's convention for JSON over HTTP.
//!
//! A request passes through `listener` (connections and TLS), `forwarding` (to the account's replica), `dispatch` (rate
//! limit, Host and Origin checks), `auth` (credentials and sign-in policy) and a handler from the table in `routes`. The
//! requests on the Unix `socket` are the operator's, and need no credential. The gateway stores sessions in a
//! [`vault::Vault`], and everything else through a [`ControlPlane`]. The schemas of its methods are in `lexicons/`.

mod app_cache;
mod atproto_relay;
mod audit;
mod auth;
mod backups;
mod cluster;
mod console;
mod console_link;
mod control_plane;
mod dispatch;
mod downloads;
mod ended_access;
mod error;
mod exec;
mod export_links;
mod foreign_cookies;
mod forwarding;
mod issuers;
mod kubernetes;
mod limits;
mod listener;
mod manifest;
mod members;
mod methods;
mod oidc;
mod operator_account;
mod operator_info;
mod operator_site;
mod options;
mod output;
mod pending;
mod permissions;
mod policy;
mod private_sites;
mod proxy;
mod registry;
mod renting;
mod routes;
mod secrets;
mod service;
mod session_key;
mod sessions;
mod sign_in;
mod site;
mod socket;
mod ssh;
mod subscription;
mod sweep;
mod terminal;
mod tls;
mod token_proof;
mod tokens;
mod transfers;
mod url_check;
mod webhooks;
mod websocket;

pub use audit::Action;
pub use backups::{BackupScope, RestoreRequest};
pub use control_plane::{Account, AccountDirectory, ApiAddress, ControlPlane};
pub use ended_access::repeat_revocations;
pub use error::{CliHint, Error, ErrorKind, Result, StartError};
pub use gateway_protocol::tokens::session_key_in;
pub use gateway_protocol::{BackupGap, ClusterBackup, RestoredCluster, registry_hosts, select_account};
pub use gateway_protocol::{INTERRUPTED_RESTORE_ANNOTATION, INTERRUPTION_LIFETIME, OWN_REGISTRY_HOST};
pub use issuers::{InvalidIssuer, IssuerKind, IssuerReport, IssuerSettings, Issuers};
pub use members::{FIRST_CREATED_AT_ANNOTATION, MemberAccess, first_creation_time};
pub use methods::operator::{account_names, account_state};
pub use operator_account::operator_has_tokens;
pub use operator_info::OperatorInfo;
pub use options::{Limits, Options};
pub use policy::{AccessRules, SignInPolicy};
pub use registry::Registries;
pub use renting::{AGENT_PATH, Renting, oauth_client};
pub use routes::{ROUTES, Route};
pub use secrets::Secrets;
pub use service::start;
pub use ssh::{Admission, SshGateway};
pub use tls::TlsFiles;
pub use transfers::{Archive, CopyOptions, SpecFilter, Transfers};
pub use url_check::IngressListener;
pub use webhooks::{WebhookAuthors, WebhookStatus, Webhooks};
