//! Describes the servers of this project as API objects, and runs them from those objects.
//!
//! Each role of a process has one *root* object: a Gateway, MarketRequester, SshGateway, MarketBidder or MarketNetwork.
//! A command builds its [`Root`]s from its flags and passes them to a [`Runtime`]. The runtime's controller stores
//! the roots and renders each into *children*:
//!
//! - A Component is a part of the process. The command starts it through a [`ComponentHandle`].
//! - A Service is an API of a component, and an Exposure is a listener for a Service.
//! - A ComponentLink allows one component to call another. A [`Link`] checks for it before each call.
//!
//! Of several replicas, one runs the controller. The others follow the stored roots.
//!
//! See `docs/operations/applications.md`.

mod children;
mod component;
mod controller;
mod flags;
mod follower;
mod kinds;
mod links;
pub mod names;
mod objects;
mod overrides;
mod process;
mod render;
mod root;
mod roots;
mod rules;
mod settings;
mod status;

pub use children::{ComponentSpec, ComponentType};
pub use component::{ComponentHandle, Health};
pub use kinds::{GROUP, Kind, definitions};
pub use links::{Link, LinkDenied};
pub use overrides::Setting;
pub use process::Runtime;
pub use root::Root;
pub use roots::{
    BidderIdentity, BidderProfile, BidderSettings, Capacity, GatewayProfile, GatewaySpec, MAX_BIDDER_CPUS,
    MarketBidderSpec, MarketNetworkSpec, MarketRequesterSpec, NetworkProfile, PolicySource, RequesterProfile,
    RequesterSettings, SshGatewaySpec, SshProfile,
};
pub use rules::{check_create, check_edit};
pub use settings::{AccountLimits, MarketSources, SignIn, SshSessions};
