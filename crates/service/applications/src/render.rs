//! Computes the children of the roots of one process. Nothing here performs I/O.

use crate::children::{ComponentSpec, ComponentType, ExposureSpec, LinkSpec, ServiceSpec, Transport};
use crate::overrides::Overrides;
use crate::roots::{BidderIdentity, GatewayProfile, MarketBidderSpec};
use crate::{Kind, Root, names};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// One root and its children.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Application {
    pub(crate) root: Root,
    pub(crate) overrides: Overrides,
    /// Whether the root that this one belongs to is suspended.
    pub(crate) is_parent_suspended: bool,
    pub(crate) components: BTreeMap<String, ComponentSpec>,
    pub(crate) services: BTreeMap<String, ServiceSpec>,
    pub(crate) exposures: BTreeMap<String, ExposureSpec>,
    /// The calls that the components make, including those whose link the root disables.
    pub(crate) links: Vec<LinkSpec>,
}

/// The state of the root that contains another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Parent {
    /// It is not suspended, or there is none.
    Active,
    Suspended,
}

/// An object that a root owns.
pub(crate) struct Child {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) spec: Value,
}

/// A Service to add.
#[derive(Clone, Copy)]
struct Service<'a> {
    name: &'a str,
    component: &'a str,
    protocol: &'static str,
}

/// Renders roots that are sorted by kind. Each one inherits the suspension of those before it: a MarketNetwork contains
/// the Gateway, which contains the MarketRequester, which contains the SshGateway.
pub(crate) fn render_all(roots: &[Root], mut parent: Parent) -> Vec<Application> {
    let mut applications = Vec::new();
    for root in roots {
        let application = render(root, parent);
        if application.is_suspended() {
            parent = Parent::Suspended;
        }
        applications.push(application);
    }
    applications
}

/// Adds each Exposure to the application that has its Service.
pub(crate) fn add_exposures(applications: &mut [Application], exposures: &BTreeMap<String, ExposureSpec>) {
    for (name, exposure) in exposures {
        if let Some(owner) = applications.iter_mut().find(|owner| owner.services.contains_key(&exposure.service)) {
            owner.exposures.insert(name.clone(), exposure.clone());
        }
    }
}

/// Computes the children of one root.
pub(crate) fn render(root: &Root, parent: Parent) -> Application {
    let mut application = Application {
        root: root.clone(),
        overrides: Overrides::default(),
        is_parent_suspended: parent == Parent::Suspended,
        components: BTreeMap::new(),
        services: BTreeMap::new(),
        exposures: BTreeMap::new(),
        links: Vec::new(),
    };
    match root {
        Root::Network(spec) => application.add_network(&spec.profile.bidders),
        Root::Gateway(spec) => application.add_gateway(&spec.profile),
        Root::Requester(spec) => {
            let component = application.add_party(names::REQUESTER, ComponentType::Requester);
            component.requester = Some(spec.settings);
            application.add_suspendable(names::INFRA, ComponentType::Infra);
        }
        Root::Bidder(spec) => application.add_bidder(spec),
        Root::Ssh(spec) => application.add_ssh_gateway(&spec.profile.listen),
    }
    application
}

impl Application {
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_parent_suspended || self.root.suspend()
    }

    /// Applies the root's `spec.components`. An entry for a Component that this process lacks has no effect.
    pub(crate) fn apply_overrides(&mut self, overrides: &Overrides) {
        for (name, entry) in &overrides.components {
            if let Some(component) = self.components.get_mut(name) {
                component.suspend |= entry.suspend;
                component.settings.clone_from(&entry.settings);
            }
        }
        self.overrides.clone_from(overrides);
    }

    /// Returns the objects to store.
    pub(crate) fn children(&self) -> Vec<Child> {
        let child = |kind, name: &str, spec| Child { kind, name: name.to_owned(), spec };
        let components = self.components.iter().map(|(name, spec)| child(Kind::Component, name, json!(spec)));
        let services = self.services.iter().map(|(name, spec)| child(Kind::Service, name, json!(spec)));
        let exposures = self.exposures.iter().map(|(name, spec)| child(Kind::Exposure, name, json!(spec)));
        let links = self.enabled_links().map(|link| child(Kind::ComponentLink, &link.name(), json!(link)));
        components.chain(services).chain(exposures).chain(links).collect()
    }

    /// Returns the calls whose link the root does not disable.
    pub(crate) fn enabled_links(&self) -> impl Iterator<Item = &LinkSpec> {
        self.links.iter().filter(|link| !self.root.disabled_links().contains(&link.name()))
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
            self.add_tcp_service(Service { name, component: name, protocol }, None);
        }
        for bidder in bidders {
            self.add_suspendable(bidder, ComponentType::Application);
        }
    }

    fn add_gateway(&mut self, profile: &GatewayProfile) {
        self.add_control_plane(profile.listen.as_ref());
        self.add_suspendable(names::NODES, ComponentType::Nodes);
        if profile.link {
            self.exposures.insert(names::API_LINK.into(), iroh_exposure(names::API));
        }
        self.add_component(names::GATEWAY, ComponentType::Gateway);
        let service = Service { name: names::GATEWAY, component: names::GATEWAY, protocol: "XRPC" };
        self.add_tcp_service(service, profile.gateway_listen.as_ref());
        self.links.push(LinkSpec::new(names::GATEWAY, names::VAULT));
        self.add_component(names::INGRESS, ComponentType::Ingress);
        self.add_service(Service { name: names::INGRESS, component: names::INGRESS, protocol: "HTTP" });
        for (index, listen) in profile.ingress_listen.iter().enumerate() {
            let name = format!("{}-{index}", names::INGRESS);
            self.exposures.insert(name, tcp_exposure(names::INGRESS, Some(listen)));
        }
        self.links.push(LinkSpec::new(names::INGRESS, names::NODES));
    }

    fn add_ssh_gateway(&mut self, listen: &str) {
        self.add_suspendable(names::SSH, ComponentType::SshGateway);
        let service = Service { name: names::SSH, component: names::SSH, protocol: "SSH" };
        self.add_tcp_service(service, Some(&listen.to_owned()));
        self.links.push(LinkSpec::new(names::SSH, names::GATEWAY));
    }

    fn add_bidder(&mut self, spec: &MarketBidderSpec) {
        self.add_control_plane(None);
        let component = self.add_party(names::BIDDER, ComponentType::Bidder);
        component.bidder = Some(spec.settings.clone());
        self.add_tcp_service(Service { name: names::GUEST, component: names::BIDDER, protocol: "HTTP" }, None);
        let identity_service = match spec.profile.identity {
            BidderIdentity::Password => return,
            BidderIdentity::OAuth => Service { name: names::SIGN_IN, component: names::BIDDER, protocol: "HTTP" },
            BidderIdentity::LocalRepository => {
                Service { name: names::REPOSITORY, component: names::REPOSITORY, protocol: "XRPC" }
            }
        };
        self.add_tcp_service(identity_service, spec.profile.listen.as_ref());
    }

    fn add_control_plane(&mut self, listen: Option<&String>) {
        self.add_component(names::API_SERVER, ComponentType::ApiServer);
        let service = Service { name: names::API, component: names::API_SERVER, protocol: "Kubernetes" };
        self.add_tcp_service(service, listen);
        self.add_component(names::VAULT, ComponentType::Vault);
    }

    /// Adds a party to the market, and the repository in which it publishes its records.
    fn add_party(&mut self, name: &str, type_: ComponentType) -> &mut ComponentSpec {
        self.add_component(names::REPOSITORY, ComponentType::Repository);
        self.add_service(Service { name, component: name, protocol: "HTTP" });
        self.exposures.insert(name.into(), iroh_exposure(name));
        self.links.extend([names::VAULT, names::REPOSITORY].map(|callee| LinkSpec::new(name, callee)));
        self.add_suspendable(name, type_)
    }

    /// Adds a Component that is suspended with its root.
    fn add_suspendable(&mut self, name: &str, type_: ComponentType) -> &mut ComponentSpec {
        let suspend = self.is_suspended();
        let component = self.add_component(name, type_);
        component.suspend = suspend;
        component
    }

    fn add_component(&mut self, name: &str, type_: ComponentType) -> &mut ComponentSpec {
        self.components.entry(name.to_owned()).or_insert(ComponentSpec::new(type_))
    }

    fn add_service(&mut self, Service { name, component, protocol }: Service<'_>) {
        self.services.insert(name.into(), ServiceSpec { component: component.into(), protocol: protocol.into() });
    }

    /// Adds a Service, and a TCP Exposure with the same name.
    fn add_tcp_service(&mut self, service: Service<'_>, listen: Option<&String>) {
        self.add_service(service);
        self.exposures.insert(service.name.into(), tcp_exposure(service.name, listen));
    }
}

fn tcp_exposure(service: &str, listen: Option<&String>) -> ExposureSpec {
    ExposureSpec { service: service.into(), transport: Transport::Tcp, listen: listen.cloned(), relay: None }
}

fn iroh_exposure(service: &str) -> ExposureSpec {
    ExposureSpec { service: service.into(), transport: Transport::Iroh, listen: None, relay: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SshGatewaySpec;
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

    fn dev_roots(suspended: Kind) -> [Root; 4] {
        let profile = NetworkProfile { bidders: vec!["bidder1.test".into()] };
        [
            Root::Network(MarketNetworkSpec { suspend: suspended == Kind::MarketNetwork, profile }),
            Root::Gateway(GatewaySpec { suspend: suspended == Kind::Gateway, ..public_gateway() }),
            Root::Requester(MarketRequesterSpec { suspend: suspended == Kind::MarketRequester, ..Default::default() }),
            Root::Ssh(SshGatewaySpec { suspend: suspended == Kind::SshGateway, ..Default::default() }),
        ]
    }

    #[test]
    fn a_suspension_reaches_only_the_roots_below() {
        for (kind, expected) in [
            (Kind::MarketNetwork, &["bidder1.test", "nodes", "infra", "requester", "ssh"][..]),
            (Kind::Gateway, &["nodes", "infra", "requester", "ssh"]),
            (Kind::MarketRequester, &["infra", "requester", "ssh"]),
            (Kind::SshGateway, &["ssh"]),
        ] {
            let applications = render_all(&dev_roots(kind), Parent::Active);
            let components = applications.iter().flat_map(|application| &application.components);
            let suspended: Vec<_> = components.filter(|(_, spec)| spec.suspend).map(|(name, _)| name).collect();
            assert_eq!(suspended, expected, "{kind}");
        }
    }

    #[test]
    fn the_children_of_one_process_have_unique_names_and_valid_references() {
        let children: Vec<_> =
            render_all(&dev_roots(Kind::Gateway), Parent::Active).iter().flat_map(Application::children).collect();
        let keys: BTreeSet<_> = children.iter().map(|child| (child.kind, child.name.as_str())).collect();
        assert_eq!(keys.len(), children.len());
        let references = [
            ("component", Kind::Component),
            ("from", Kind::Component),
            ("to", Kind::Component),
            ("service", Kind::Service),
        ];
        for Child { name, spec, .. } in &children {
            for (field, kind) in references {
                assert!(spec[field].as_str().is_none_or(|target| keys.contains(&(kind, target))), "{name}: {spec}");
            }
        }
    }

    #[test]
    fn a_disabled_link_is_omitted() {
        let root = Root::Gateway(GatewaySpec { disabled_links: vec!["gateway-to-vault".into()], ..public_gateway() });
        let links =
            render(&root, Parent::Active).children().into_iter().filter(|child| child.kind == Kind::ComponentLink);
        assert_eq!(links.map(|link| link.name).collect::<Vec<_>>(), ["ingress-to-nodes"]);
    }
}
