//! Computes the children of the roots of one process. Nothing here performs I/O.

use crate::children::{ComponentSpec, ComponentType, ExposureSpec, LinkSpec, ServiceSpec, Transport};
use crate::roots::{BidderIdentity, GatewayProfile, MarketBidderSpec};
use crate::{Kind, Root, names};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// One root and its children.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Application {
    pub(crate) root: Root,
    /// Whether the root that this one belongs to is suspended.
    pub(crate) is_parent_suspended: bool,
    pub(crate) components: BTreeMap<String, ComponentSpec>,
    pub(crate) services: BTreeMap<String, ServiceSpec>,
    pub(crate) exposures: BTreeMap<String, ExposureSpec>,
    /// The calls that the components make, including those whose link the root disables.
    pub(crate) links: Vec<LinkSpec>,
}

/// Renders roots that are sorted by kind. Each one inherits the suspension of those before it: a MarketNetwork contains
/// the Gateway, which contains the MarketRequester.
pub(crate) fn render_all(roots: &[Root], mut is_parent_suspended: bool) -> Vec<Application> {
    let render_next = |root| {
        let application = render(root, is_parent_suspended);
        is_parent_suspended = application.is_suspended();
        application
    };
    roots.iter().map(render_next).collect()
}

/// Adds each Exposure to the application that has its Service.
pub(crate) fn add_exposures(applications: &mut [Application], exposures: &BTreeMap<String, ExposureSpec>) {
    for (name, exposure) in exposures {
        if let Some(owner) = applications.iter_mut().find(|owner| owner.services.contains_key(&exposure.service)) {
            owner.exposures.insert(name.clone(), exposure.clone());
        }
    }
}

pub(crate) fn render(root: &Root, is_parent_suspended: bool) -> Application {
    let mut application = Application {
        root: root.clone(),
        is_parent_suspended,
        components: BTreeMap::new(),
        services: BTreeMap::new(),
        exposures: BTreeMap::new(),
        links: Vec::new(),
    };
    match root {
        Root::Network(spec) => application.add_network(&spec.profile.bidders),
        Root::Gateway(spec) => application.add_gateway(&spec.profile),
        Root::Requester(spec) => {
            application.add_participant(names::REQUESTER, ComponentType::Requester).requester = Some(spec.settings);
        }
        Root::Bidder(spec) => application.add_bidder(spec),
    }
    application
}

impl Application {
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_parent_suspended || self.root.suspend()
    }

    /// Returns the kind, name and spec of each object to store.
    pub(crate) fn children(&self) -> Vec<(Kind, String, Value)> {
        let components = self.components.iter().map(|(name, spec)| (Kind::Component, name.clone(), json!(spec)));
        let services = self.services.iter().map(|(name, spec)| (Kind::Service, name.clone(), json!(spec)));
        let exposures = self.exposures.iter().map(|(name, spec)| (Kind::Exposure, name.clone(), json!(spec)));
        let links = self.links.iter().filter(|link| !self.root.disabled_links().contains(&link.name()));
        let links = links.map(|link| (Kind::ComponentLink, link.name(), json!(link)));
        components.chain(services).chain(exposures).chain(links).collect()
    }

    /// Returns the Exposures of a component's Services.
    pub(crate) fn exposures_of(&self, component: &str) -> impl Iterator<Item = (&String, &ExposureSpec)> {
        let is_own = move |service: &ServiceSpec| service.component == component;
        self.exposures.iter().filter(move |(_, exposure)| self.services.get(&exposure.service).is_some_and(is_own))
    }

    fn add_network(&mut self, bidders: &[String]) {
        for (name, type_, protocol) in [
            (names::PLC, ComponentType::Plc, "HTTP"),
            (names::PDS, ComponentType::Pds, "XRPC"),
            (names::RELAY, ComponentType::Relay, "XRPC"),
            (names::LINK_RELAY, ComponentType::LinkRelay, "HTTP"),
            (names::INGRESS_RELAY, ComponentType::IngressRelay, "HTTP"),
        ] {
            self.add_component(name, type_);
            self.add_tcp_service(name, name, protocol, None);
        }
        for bidder in bidders {
            self.add_suspendable(bidder, ComponentType::Application);
        }
    }

    fn add_gateway(&mut self, profile: &GatewayProfile) {
        self.add_control_plane(profile.listen.as_ref());
        self.add_suspendable(names::NODES, ComponentType::Nodes);
        if profile.link {
            self.add_exposure(names::API_LINK, names::API, Transport::Iroh, None);
        }
        if let Some(listen) = &profile.gateway_listen {
            self.add_component(names::GATEWAY, ComponentType::Gateway);
            self.add_tcp_service(names::GATEWAY, names::GATEWAY, "XRPC", Some(listen));
            self.links.push(LinkSpec::new(names::GATEWAY, names::VAULT));
        }
        if !profile.ingress_listen.is_empty() {
            self.add_component(names::INGRESS, ComponentType::Ingress);
            self.add_service(names::INGRESS, names::INGRESS, "HTTP");
            for (index, listen) in profile.ingress_listen.iter().enumerate() {
                let name = format!("{}-{index}", names::INGRESS);
                self.add_exposure(&name, names::INGRESS, Transport::Tcp, Some(listen));
            }
            self.links.push(LinkSpec::new(names::INGRESS, names::NODES));
        }
    }

    fn add_bidder(&mut self, spec: &MarketBidderSpec) {
        self.add_control_plane(None);
        self.add_participant(names::BIDDER, ComponentType::Bidder).bidder = Some(spec.settings.clone());
        self.add_tcp_service(names::GUEST, names::BIDDER, "HTTP", None);
        let listen = spec.profile.listen.as_ref();
        match spec.profile.identity {
            BidderIdentity::Password => {}
            BidderIdentity::OAuth => self.add_tcp_service(names::SIGN_IN, names::BIDDER, "HTTP", listen),
            BidderIdentity::LocalRepository => {
                self.add_tcp_service(names::REPOSITORY, names::REPOSITORY, "XRPC", listen);
            }
        }
    }

    fn add_control_plane(&mut self, listen: Option<&String>) {
        self.add_component(names::API_SERVER, ComponentType::ApiServer);
        self.add_tcp_service(names::API, names::API_SERVER, "Kubernetes", listen);
        self.add_component(names::VAULT, ComponentType::Vault);
    }

    /// Adds a party to the market, and the repository in which it publishes its records.
    fn add_participant(&mut self, name: &str, type_: ComponentType) -> &mut ComponentSpec {
        self.add_component(names::REPOSITORY, ComponentType::Repository);
        self.add_service(name, name, "HTTP");
        self.add_exposure(name, name, Transport::Iroh, None);
        self.links.extend([names::VAULT, names::REPOSITORY].map(|callee| LinkSpec::new(name, callee)));
        self.add_suspendable(name, type_)
    }

    fn add_suspendable(&mut self, name: &str, type_: ComponentType) -> &mut ComponentSpec {
        let suspend = self.is_suspended();
        let component = self.add_component(name, type_);
        component.suspend = suspend;
        component
    }

    fn add_component(&mut self, name: &str, type_: ComponentType) -> &mut ComponentSpec {
        self.components.entry(name.to_owned()).or_insert(ComponentSpec::new(type_))
    }

    fn add_service(&mut self, name: &str, component: &str, protocol: &str) {
        self.services.insert(name.into(), ServiceSpec { component: component.into(), protocol: protocol.into() });
    }

    fn add_exposure(&mut self, name: &str, service: &str, transport: Transport, listen: Option<&String>) {
        self.exposures.insert(
            name.into(),
            ExposureSpec { service: service.into(), transport, listen: listen.cloned(), relay: None },
        );
    }

    /// Adds a Service, and an Exposure with the same name.
    fn add_tcp_service(&mut self, name: &str, component: &str, protocol: &str, listen: Option<&String>) {
        self.add_service(name, component, protocol);
        self.add_exposure(name, name, Transport::Tcp, listen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roots::{GatewaySpec, MarketNetworkSpec, MarketRequesterSpec, NetworkProfile};
    use std::collections::BTreeSet;

    fn public_gateway() -> GatewaySpec {
        let address = || "127.0.0.1:0".to_owned();
        let profile = GatewayProfile {
            listen: None,
            gateway_listen: Some(address()),
            ingress_listen: vec![address()],
            link: true,
        };
        GatewaySpec { profile, ..GatewaySpec::default() }
    }

    fn dev_roots(suspended: Kind) -> [Root; 3] {
        let profile = NetworkProfile { bidders: vec!["bidder1.test".into()] };
        [
            Root::Network(MarketNetworkSpec { suspend: suspended == Kind::MarketNetwork, profile }),
            Root::Gateway(GatewaySpec { suspend: suspended == Kind::Gateway, ..public_gateway() }),
            Root::Requester(MarketRequesterSpec { suspend: suspended == Kind::MarketRequester, ..Default::default() }),
        ]
    }

    #[test]
    fn a_suspension_reaches_only_the_roots_below() {
        for (kind, expected) in [
            (Kind::MarketNetwork, &["bidder1.test", "nodes", "requester"][..]),
            (Kind::Gateway, &["nodes", "requester"]),
            (Kind::MarketRequester, &["requester"]),
        ] {
            let applications = render_all(&dev_roots(kind), false);
            let components = applications.iter().flat_map(|application| &application.components);
            let suspended: Vec<_> = components.filter(|(_, spec)| spec.suspend).map(|(name, _)| name).collect();
            assert_eq!(suspended, expected, "{kind}");
        }
    }

    #[test]
    fn the_children_of_one_process_have_unique_names_and_valid_references() {
        let children: Vec<_> =
            render_all(&dev_roots(Kind::Gateway), false).iter().flat_map(Application::children).collect();
        let keys: BTreeSet<_> = children.iter().map(|(kind, name, _)| (*kind, name.as_str())).collect();
        assert_eq!(keys.len(), children.len());
        let references = [
            ("component", Kind::Component),
            ("from", Kind::Component),
            ("to", Kind::Component),
            ("service", Kind::Service),
        ];
        for (_, name, spec) in &children {
            for (field, kind) in references {
                assert!(spec[field].as_str().is_none_or(|target| keys.contains(&(kind, target))), "{name}: {spec}");
            }
        }
    }

    #[test]
    fn a_disabled_link_is_omitted() {
        let root = Root::Gateway(GatewaySpec { disabled_links: vec!["gateway-to-vault".into()], ..public_gateway() });
        let links = render(&root, false).children().into_iter().filter(|(kind, ..)| *kind == Kind::ComponentLink);
        assert_eq!(links.map(|(_, name, _)| name).collect::<Vec<_>>(), ["ingress-to-nodes"]);
    }
}
