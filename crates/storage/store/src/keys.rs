//! Declares the kinds of private keys: all keys of a server other than its API objects.
//!
//! Encryption, backups, restores and the purge of a cluster act on each [`Declaration`]. The end-to-end test
//! `copies::private_keys` compares a fork, a restore in place and a deletion with it.
//!
//! Keys that start with a zero byte have no kind. They describe the store itself, and only its drivers see them.

/// The properties of a kind.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// The start of its keys, up to the name of the logical cluster if they have one.
    prefix: &'static str,
    /// The text that follows the name of the logical cluster.
    suffix: Option<&'static str>,
    /// The form of its values in the store.
    pub encryption: Encryption,
    /// Its behaviour in a backup and a restore of the server.
    pub backup: Backup,
    /// Its behaviour when its cluster is forked, exported, or restored as a new cluster.
    pub fork: Fork,
    /// Its behaviour when its cluster is restored in place.
    pub in_place: InPlace,
    /// Its behaviour when its logical cluster is deleted.
    pub deletion: Deletion,
}

/// The form of a kind's values in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// They contain no secret.
    Plain,
    /// They are encrypted. A new prefix needs a key rotation on etcd and PostgreSQL, so prefer the vault.
    Encrypted,
}

/// The behaviour of a kind in a backup and a restore of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backup {
    /// Full and continuous backups have it, and a restore writes it.
    Restored,
    /// It is restored in the order of creation, because the server compares that revision with others.
    ByCreation,
    /// It is restored in the order of the last writes, because the server compares that revision with others.
    ByLastWrite,
    /// It is restored, except in a drill. With it, a copy could act as the original toward other servers.
    NotInDrill,
    /// It is restored, unless the backup has the secrets of the external vault to which it refers.
    UnlessVault,
    /// Only a full backup has it, and no restore writes it, because it describes the original's nodes.
    Unrestored,
    /// No backup has it, because it describes this server, and not the one that a restore creates.
    Omitted,
}

/// The behaviour of a kind when a cluster is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fork {
    /// The new cluster gets the values.
    Copied,
    /// The new cluster gets none of the values. It derives those that it needs from its objects and files.
    Omitted,
}

/// The behaviour of a kind when a cluster is restored in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InPlace {
    /// The restore does not change it.
    Kept,
    /// The API server deletes it with the objects, and derives it from the restored ones.
    Derived,
    /// A separate step of the restore replaces or deletes it.
    Separate,
}

/// The behaviour of a kind when a logical cluster is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// The purge does not delete it.
    Kept,
    /// The API server deletes it after the objects, with all other keys below `<prefix><cluster>/`.
    Purged,
    /// A separate step deletes it before the cluster loses its finalizer.
    Separate,
}

/// Defines [`KeyKind`] together with its list and its declarations, so that neither can lack a variant.
///
/// In a pattern, `*` stands for the name of a logical cluster, and any text may follow a final `/`.
macro_rules! kinds {
    ($(
        $(#[$doc:meta])*
        $kind:ident $pattern:literal => $encryption:ident, $backup:ident, $fork:ident, $in_place:ident, $deletion:ident;
    )*) => {
        /// A kind of private key. An account and a workspace are logical clusters too.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum KeyKind {
            $($(#[$doc])* $kind,)*
        }

        const DECLARATIONS: &[Declaration] = &[$(
            Declaration {
                prefix: split_pattern($pattern).0,
                suffix: split_pattern($pattern).1,
                encryption: Encryption::$encryption,
                backup: Backup::$backup,
                fork: Fork::$fork,
                in_place: InPlace::$in_place,
                deletion: Deletion::$deletion,
            },
        )*];

        impl KeyKind {
            /// All kinds. A purge deletes them in this order.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];
        }
    };
}

// The columns are: encryption, backup, fork, restore in place, deletion.
kinds! {
    /// The record of a logical cluster, with its CA key. Releases before 0.1.5 cannot decode that of a private cluster.
    LogicalCluster "lc/*" => Encrypted, Restored, Omitted, Kept, Separate;
    /// Keeps other clusters from getting the name of a purged one.
    PurgeMarker "deny/*" => Plain, Restored, Omitted, Kept, Kept;
    /// Marks a copy in progress.
    StagingMarker "staging/*" => Plain, Restored, Omitted, Kept, Kept;
    /// The state of a restore in place. A purge waits until it is gone.
    RestoreMarker "restores/*" => Plain, Restored, Omitted, Separate, Kept;
    /// Blocks writes while a restore in place replaces the content.
    ReplacingMarker "replacing/*" => Plain, Restored, Omitted, Separate, Kept;
    /// A new entry of a restore in place, other than a Secret. It is discarded with the staged cluster.
    StagedEntry "staged/*/" => Plain, Restored, Omitted, Kept, Kept;
    /// Hides a cluster from the controllers.
    HibernationMarker "hibernation/*" => Plain, Restored, Omitted, Separate, Separate;
    /// A used join token.
    JoinToken "join/*/" => Plain, Restored, Omitted, Kept, Purged;
    /// Changes with the admission webhooks and policies.
    AdmissionMarker "admission/*/" => Plain, Restored, Omitted, Derived, Purged;
    /// Serializes changes to the names of CRDs.
    CrdNames "names/*/" => Plain, Restored, Omitted, Derived, Purged;
    /// An allocated Service address.
    ClusterIp "ip/*/" => Plain, Restored, Omitted, Derived, Purged;
    /// An allocated node port.
    NodePort "port/*/" => Plain, Restored, Omitted, Derived, Purged;
    /// Serializes changes to the quota usage of a namespace.
    QuotaLedger "quota/*/" => Plain, Restored, Omitted, Derived, Purged;
    /// A sleep's copy of a ConfigMap or Secret, or the revisions that start with it. It is below the only prefix
    /// that existing stores encrypt and that nothing lists as a whole. A new one would be plain until a key rotation.
    KeptValues "atproto/secrets/kept-values/*/" => Encrypted, Restored, Omitted, Separate, Purged;

    /// A Workspace in a workspace.
    ChildWorkspace "tenancy/lc/*/children/" => Plain, Restored, Omitted, Kept, Purged;
    /// A workspace at any depth below an account.
    AccountWorkspace "tenancy/lc/*/members/" => Plain, Restored, Omitted, Kept, Purged;
    /// The Workspace that mounts an object.
    Mount "tenancy/lc/*/mounts/" => Plain, Restored, Omitted, Kept, Purged;
    /// A Cluster of an account.
    AccountCluster "tenancy/lc/*/clusters/" => Plain, Restored, Omitted, Kept, Purged;
    /// The size of an APIExport of an account.
    ExportSize "tenancy/lc/*/exports/" => Plain, Restored, Omitted, Kept, Purged;
    /// The last suspension of an account, which revokes all earlier certificates.
    LastDenied "tenancy/lc/*/denied" => Plain, ByLastWrite, Omitted, Kept, Purged;
    /// The end of the denial that followed an account's last sign-out everywhere.
    SignedOutUntil "tenancy/lc/*/signed-out" => Plain, Restored, Omitted, Kept, Purged;
    /// Serializes the writes that count toward an account's limits.
    AccountLedger "tenancy/lc/*/ledger" => Plain, Restored, Omitted, Kept, Purged;
    /// Marks a cluster that is stopped or being deleted. It changes with the Cluster object.
    Closed "tenancy/lc/*/closed" => Plain, Restored, Omitted, Kept, Purged;
    /// Marks a cluster that is asleep. It changes with the Cluster object.
    Sleep "tenancy/lc/*/sleep" => Plain, Restored, Omitted, Kept, Purged;
    /// Marks a cluster that the work of its operators does not wake. It changes with the Cluster object.
    IgnoresWork "tenancy/lc/*/ignores-work" => Plain, Restored, Omitted, Kept, Purged;
    /// The latest write that needs an operator.
    Work "tenancy/lc/*/work" => Plain, Restored, Omitted, Kept, Purged;
    /// The latest work that a Pod has answered.
    AnsweredWork "tenancy/lc/*/answered-work" => Plain, Restored, Omitted, Kept, Purged;
    /// The last write of a Pod that followed the work.
    LastResponse "tenancy/lc/*/last-response" => Plain, Restored, Omitted, Kept, Purged;
    /// The record of an issued client certificate.
    Certificate "tenancy/lc/*/certificates/" => Plain, ByCreation, Omitted, Kept, Purged;
    /// A custom kind that a cluster has used.
    CustomKind "tenancy/lc/*/kinds/" => Plain, Restored, Omitted, Derived, Purged;
    /// Its revision is that of the cluster's last restore.
    LastRestore "tenancy/lc/*/restored" => Plain, Restored, Omitted, Separate, Purged;
    /// The nodes of a cluster, and their history.
    JoinedNodes "tenancy/lc/*/nodes" => Plain, Unrestored, Omitted, Kept, Purged;
    /// The node that was released last.
    LastReleased "tenancy/lc/*/released" => Plain, Restored, Omitted, Kept, Purged;

    /// The APIBindings of a cluster. A repeated purge needs them, so they come last.
    Bindings "apis/clusters/*/bindings" => Plain, Restored, Omitted, Derived, Purged;
    /// Changes when an object of a bound kind is created.
    BoundCreation "apis/clusters/*/created" => Plain, Restored, Omitted, Derived, Purged;
    /// The record or a schema of an APIExport. It stays while a binding refers to it.
    Export "apis/exports/" => Plain, Restored, Omitted, Kept, Kept;
    /// Marks an APIExport whose bindings need an update.
    PendingExport "apis/pending/" => Plain, Restored, Omitted, Kept, Kept;

    /// The account ID of a Workspace. It is deleted with that object.
    AccountId "tenancy/workspaces/" => Plain, Restored, Omitted, Kept, Kept;
    /// The limits and the state of an account. It is deleted with the Workspace.
    Account "tenancy/accounts/" => Plain, Restored, Omitted, Kept, Kept;
    /// The last measured sizes of an account. It is deleted with the Workspace.
    StorageSizes "tenancy/storage/" => Plain, Restored, Omitted, Kept, Kept;
    /// The reason for a suspension, which outlives the account.
    Denial "tenancy/denials/" => Plain, Restored, Omitted, Kept, Kept;
    /// An account's usage in a month, which outlives the account.
    Usage "tenancy/usage/" => Plain, Restored, Omitted, Kept, Kept;
    /// The server's URL as the stored Workspaces have it.
    WorkspaceUrl "workspaces/url" => Plain, Restored, Omitted, Kept, Kept;
    /// Present after a scan of all objects has found no forged key.
    CheckedObjectKeys "checked/object-keys" => Plain, Restored, Omitted, Kept, Kept;

    /// Any key of the API server.
    Pki "pki/" => Encrypted, Restored, Omitted, Kept, Kept;
    /// The CA that signs the serving certificate.
    ServingAuthority "pki/serving-authority" => Encrypted, Restored, Omitted, Kept, Kept;
    /// Its successor, during a rotation.
    NextServingAuthority "pki/serving-authority-next" => Encrypted, Restored, Omitted, Kept, Kept;
    /// The serving certificate and its key.
    ServingCertificate "pki/serving-certificate" => Encrypted, Restored, Omitted, Kept, Kept;
    /// The key that signs tokens.
    TokenKey "pki/token-signing-key" => Encrypted, Restored, Omitted, Kept, Kept;
    /// Its predecessor, during a rotation.
    PreviousTokenKey "pki/token-signing-key-previous" => Encrypted, Restored, Omitted, Kept, Kept;

    /// Any secret of the embedded vault. A secret needs its own kind if it has another fate.
    Vault "vault/" => Encrypted, Restored, Omitted, Kept, Kept;
    /// A secret in the vault of a cluster.
    ClusterSecret "vault/clusters/*/" => Encrypted, Restored, Copied, Separate, Separate;
    /// A cloud's token, or the join credential of a cloud node.
    CloudSecret "vault/cloud/" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// An ACME account or certificate.
    AcmeSecret "vault/certificates/" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// The key that signs the cookies and tickets of private clusters' visitors.
    VisitorKey "vault/ingress/visitor-key" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// The key of the server's links.
    LinkKey "vault/links/endpoint-key" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// The tokens with which the gateway acts for an account.
    OauthTokens "vault/gateway/oauth/" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// The key of the gateway's OAuth client.
    OauthClientKey "vault/gateway/client-key" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// The webhook of an account.
    OwnerWebhook "vault/gateway/webhooks/" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// The host key of the SSH gateway.
    SshHostKey "vault/ssh-gateway/host-key" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// A signing key or a session for the market.
    MarketSecret "vault/market/" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// The join credential of a rented node.
    RentedNodeSecret "vault/requester/join/" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// A key or a secret of a rented plain VM.
    RentalSecret "vault/requester/rentals/" => Encrypted, NotInDrill, Omitted, Kept, Kept;
    /// Present if the secrets are in OpenBao.
    VaultPlacement "vault-placement" => Plain, UnlessVault, Omitted, Kept, Kept;

    /// The record of any file that must exist.
    File "files/" => Plain, Restored, Omitted, Kept, Kept;
    /// The record of a file of a cluster or an account.
    ClusterFile "files/clusters/*/" => Plain, Restored, Omitted, Separate, Separate;
    /// The ID of the directory `clusters`.
    DirectoryId "files/directory-id" => Plain, Omitted, Omitted, Kept, Kept;
    /// Present once the files of earlier releases are recorded.
    FilesInitialized "files/initialized" => Plain, Restored, Omitted, Kept, Kept;

    /// Any state of the server's own backups.
    BackupState "backups/" => Plain, Omitted, Omitted, Kept, Kept;
    /// The results of the last operations on the repository.
    BackupStatus "backups/status" => Plain, Omitted, Omitted, Kept, Kept;
    /// Asks the continuous backup to check its timeline.
    TimelineCheck "backups/check-timeline" => Plain, Omitted, Omitted, Kept, Kept;
    /// Marks a store that was restored in a drill.
    DrillMarker "backups/drill" => Plain, Omitted, Omitted, Kept, Kept;
    /// The server from whose backup this one was restored.
    Predecessor "backups/predecessor" => Plain, Omitted, Omitted, Kept, Kept;
    /// The server that has replaced this one.
    Successor "backups/successor" => Plain, Omitted, Omitted, Kept, Kept;
    /// The last moments of a workspace's deleted clusters, which a restored server also offers.
    DeletedClusters "backups/deleted/" => Plain, Restored, Omitted, Kept, Kept;
    /// The server's ID in its repository.
    ServerId "lineage/server" => Plain, NotInDrill, Omitted, Kept, Kept;

    /// Any state of the running replicas.
    ReplicaState "replicas/" => Plain, Omitted, Omitted, Kept, Kept;
    /// The heartbeat or the fence of a replica.
    ReplicaLease "replicas/leases/" => Plain, Omitted, Omitted, Kept, Kept;
    /// The owners of the shards.
    ShardTable "replicas/leases/table" => Plain, Omitted, Omitted, Kept, Kept;
    /// The replica that runs a VM.
    MachineHost "replicas/machines/" => Plain, Omitted, Omitted, Kept, Kept;
    /// Asks a replica to destroy one of its VMs.
    ReleaseRequest "replicas/releases/" => Plain, Omitted, Omitted, Kept, Kept;
    /// A disk of a rented node.
    RentedDisk "replicas/disks/" => Plain, Omitted, Omitted, Kept, Kept;
    /// Orders the writes of the disks' records.
    RentedDiskOrder "replicas/disk-order/" => Plain, Omitted, Omitted, Kept, Kept;
    /// The reservation of a LoadBalancer port, which expires.
    PortReservation "replicas/ports/" => Plain, Omitted, Omitted, Kept, Kept;
    /// Names the secret that has changed last.
    ChangedSecret "replicas/changed-secret" => Plain, Omitted, Omitted, Kept, Kept;
    /// The replica that must start first after a migration.
    FirstReplica "replicas/first" => Plain, Omitted, Omitted, Kept, Kept;

    /// The records of the server's cloud VMs.
    CloudLedger "cloud/ledger" => Plain, NotInDrill, Omitted, Kept, Kept;
    /// The cost of an account's deleted cloud VMs in a month.
    CloudCosts "cloud/costs/" => Plain, Restored, Omitted, Kept, Kept;
    /// The reservation of a short name, which the Ingress controller releases.
    ShortName "short-names/labels/" => Plain, Restored, Omitted, Kept, Kept;
    /// The index of an account's short names.
    AccountShortName "short-names/accounts/" => Plain, Restored, Omitted, Kept, Kept;
    /// The names and public keys of the bidders that may use the ingress relay.
    AdmittedBidders "admitted-bidders" => Plain, Restored, Omitted, Kept, Kept;
    /// Any data of the embedded AT Protocol servers.
    Atproto "atproto/" => Plain, Restored, Omitted, Kept, Kept;
    /// Their private keys, password hashes and token hashes.
    AtprotoSecret "atproto/secrets/" => Encrypted, Restored, Omitted, Kept, Kept;
}

/// Returns the text before and after the `*` of a pattern.
const fn split_pattern(pattern: &'static str) -> (&'static str, Option<&'static str>) {
    let mut index = 0;
    while index < pattern.len() {
        if pattern.as_bytes()[index] == b'*' {
            return (pattern.split_at(index).0, Some(pattern.split_at(index + 1).1));
        }
        index += 1;
    }
    (pattern, None)
}

impl KeyKind {
    /// Returns the kind of a key. If several patterns match, the longest applies.
    pub fn of(key: &[u8]) -> Option<Self> {
        if key.starts_with(crate::shards::PREFIX.as_bytes()) {
            return None;
        }
        let pattern_length = |kind: &Self| kind.prefix().len() + kind.declaration().suffix.map_or(0, str::len);
        Self::ALL.iter().copied().filter(|kind| kind.matches(key)).max_by_key(pattern_length)
    }

    /// Returns the properties of this kind.
    pub const fn declaration(self) -> Declaration {
        DECLARATIONS[self as usize]
    }

    /// Returns the start that all keys of this kind share. If the kind has only one key, this is the key.
    pub const fn prefix(self) -> &'static str {
        self.declaration().prefix
    }

    /// Like [`Self::prefix`], but returns the path in a vault.
    ///
    /// # Panics
    /// If the kind is not in the vault.
    pub const fn vault_path(self) -> &'static str {
        let (start, path) = self.prefix().split_at(Self::Vault.prefix().len());
        assert!(matches!(start.as_bytes(), b"vault/"), "the kind is not in the vault");
        path
    }

    /// Whether the keys of this kind name a logical cluster.
    pub const fn has_cluster(self) -> bool {
        self.declaration().suffix.is_some()
    }

    /// Returns the pattern with `name` as its logical cluster. If it has none, `name` follows it.
    pub fn key(self, name: &str) -> String {
        [self.prefix(), name, self.declaration().suffix.unwrap_or_default()].concat()
    }

    /// Returns the logical cluster that a key of this kind names.
    pub fn cluster_of(self, key: &[u8]) -> Option<&str> {
        let suffix = self.declaration().suffix?;
        let rest = key.strip_prefix(self.prefix().as_bytes())?;
        let (cluster, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'/').unwrap_or(rest.len()));
        if matches_text(suffix, rest) { str::from_utf8(cluster).ok() } else { None }
    }

    /// Returns a key of this kind for tests.
    pub fn example(self, cluster: &str) -> String {
        let start = if self.has_cluster() { self.key(cluster) } else { self.prefix().to_owned() };
        if start.ends_with('/') { start + "example" } else { start }
    }

    fn matches(self, key: &[u8]) -> bool {
        if self.has_cluster() { self.cluster_of(key).is_some() } else { matches_text(self.prefix(), key) }
    }
}

/// Compares a part of a key with a part of a pattern that has no `*`.
fn matches_text(pattern: &str, text: &[u8]) -> bool {
    if pattern.ends_with('/') { text.starts_with(pattern.as_bytes()) } else { text == pattern.as_bytes() }
}

#[cfg(test)]
mod tests;
