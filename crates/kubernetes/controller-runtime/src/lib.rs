//! Building blocks for controllers: a multi-cluster client, shared informers, work queues and an event recorder.
//!
//! ```text
//! let informers = Informers::new(&client, InformerOptions::default());
//! let pods = informers.of::<Pod>();                       // one list and watch for all clusters
//! Controller::new("pods", ControllerOptions::default())
//!     .primary(&pods)                                     // key = the Pod itself
//!     .watch(&nodes, |change| keys_of(change))            // other changes mapped to keys
//!     .spawn(&mut tasks, Arc::new(reconciler));           // starts when all informers have synced
//! informers.start(&mut tasks);
//! ```

mod budget;
mod client;
mod controller;
mod events;
#[cfg(feature = "test-util")]
mod fake;
mod hibernation;
mod http_transport;
mod informer;
mod isolation;
mod key;
mod kind;
mod logical_clusters;
pub mod node_silence;
mod partition;
mod queue;
#[cfg(all(unoptimized, not(test)))]
pub mod shared_code;
mod stats;
mod transport;

pub use self::transport::{Body, Transport};
pub use budget::{CallBudget, Meter, Reservation};
pub use client::{
    Client, ClientError, ClientOptions, DeleteOptions, ListOptions, ObjectSummary, Patch, Preconditions, Propagation,
    ResourceClient,
};
pub use controller::{Action, Controller, ControllerOptions, Reconciler};
pub use events::{EventOptions, EventRecorder, EventType, NewEvent, reference};
#[cfg(feature = "test-util")]
pub use fake::FakeApi;
pub use hibernation::{ClusterSpan, Hibernation, HibernationStore, ListScope, Marker, MarkerChange, MarkerSnapshot};
pub use http_transport::{HttpOptions, HttpTransport, HttpTransportError};
pub use informer::{Change, Groups, Indexer, Informer, InformerOptions, Informers, Store};
pub use isolation::{compute, run as run_isolated};
pub(crate) use key::CLUSTER_ANNOTATION;
pub use key::{Key, ObjectKey, owning_account};
pub use kind::{ApiKind, ApiResource, ScopeOf, encode};
pub use logical_clusters::{ClientCredential, LogicalClusterError, LogicalClusters};
pub use partition::Partition;
pub use queue::{Outcome, Queue, QueueOptions};
pub use runtime::BoxError;
pub use stats::{ControllerStats, controller_stats};
