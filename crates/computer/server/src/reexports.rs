//! The public modules whose code is in the crates `server-base`, `bidder-server`, `requester-server` and `transfers`.

/// Backups to a repository.
pub mod backups {
    pub use transfers::backups::record_predecessor;
    pub use transfers::backups::{BackupConfig, mark_as_drill};
}

/// The server that rents out this host's VMs on the compute market.
pub mod bidder {
    pub use bidder_server::{
        Account, AdmissionToken, Config, GuestImageConfig, Handle, IdentityConfig, LocalRepository,
        LocalRepositoryConfig, OperatorAction, Options, PublicConfig, change_trust, manifest_version, run, run_with,
        start,
    };
}

/// Rents VMs for one account without a gateway.
pub mod embedded_requester {
    pub use requester_server::embedded_requester::{EmbeddedRequester, Options};
}

/// The encryption of the store.
pub mod encryption {
    pub use server_base::encryption::{
        KEY_WRAPPER, open_store, read_keys, retry_while_locked, settings, shared_settings, with_hint, with_shared_hint,
    };
}

/// The limit on open files.
pub mod file_limit {
    pub use server_base::file_limit::raise;
}

/// The files through which commands find a server.
pub mod files {
    pub use server_base::files::{
        ADDRESS, ADMIN_KUBECONFIG, DRAIN_REQUEST, GATEWAY_URL, REPLICAS, STATUS_URL, private_directory,
    };
}

/// Writes and reads kubeconfigs.
pub mod kubeconfig {
    pub use server_base::kubeconfig::{Access, check_permission, client, render, render_with_user, to_yaml};
}

/// Exposes a local port through an ingress relay.
pub mod relay_exposure {
    pub use server_base::relay_exposure::first_registration;
}

/// The server that keeps the Infra objects and the rented VMs of one account, without a gateway.
pub mod requester_server {
    pub use requester_server::{Call, Config, Connection, NotRunning, Servers, Status, is_state_dir, run};
}

/// The store of a state directory.
pub mod stores {
    pub use crate::replication::reserve_first_start;
    pub use server_base::stores::PARTIAL_RESTORE_DIRECTORY;
    pub use server_base::stores::{
        StorageConfig, lock_state, require_embedded, require_unused, store_path, write_store_file,
    };
}
