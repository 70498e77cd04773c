//! The table of visitors, each of whom tries each way into a private cluster.

use super::shop::Shop;
use super::way::{Way, secret_header};
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use e2e::gateway::{Credential, string};
use e2e::ingress::Site;
use e2e::{WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const MEMBER: &str = "second.test";
const REMOVED_MEMBER: &str = "third.test";
/// The test opens a link on all host names in this time.
const SHORT_LINK_LIFETIME: &str = "20s";

struct Visitor {
    name: &'static str,
    /// The status that the visitor gets after [`Visitors::end_access`].
    status: u16,
    /// The request's headers, by host name.
    headers: BTreeMap<String, String>,
}

impl Visitor {
    fn new(
        name: &'static str,
        status: u16,
        shop: &Shop<'_>,
        headers_for: &dyn Fn(&Way) -> Result<String>,
    ) -> Result<Self> {
        let mut headers = BTreeMap::new();
        // The last replica's cookie must work at all of them.
        for way in &shop.ways {
            headers.insert(way.site.host.clone(), headers_for(way).with_context(|| format!("{name} at {way:?}"))?);
        }
        Ok(Self { name, status, headers })
    }

    fn at(&self, way: &Way) -> &str {
        &self.headers[&way.site.host]
    }
}

pub(crate) struct Visitors {
    all: Vec<Visitor>,
    secret: String,
    valid_link: String,
    expired_link: String,
    revoked_link: String,
    revoked_ids: [String; 2],
    removed_session: Credential,
}

impl Visitors {
    /// Gives the visitors their cookies and secrets. Those who lose their access later still have it.
    pub(crate) fn admit(shop: &Shop<'_>) -> Result<Self> {
        let Fixture { cli, gateway, .. } = shop.fixture;
        let cluster = &shop.name;
        let create =
            |kind: &str, flags: &str| cli.json(&format!("cluster access create-{kind} {cluster} test {flags}"));
        let secret = string(&create("secret", "")?["token"])?;
        wait_until_served(shop, &secret)?;

        let join = |handle: &str| -> Result<Credential> {
            shop.fixture.user(handle)?;
            let session = gateway.sign_in(handle)?;
            cli.output(&format!("member add {handle} --role view --cluster {cluster}"))?;
            Ok(session)
        };
        let member_session = join(MEMBER)?;
        let removed_session = join(REMOVED_MEMBER)?;
        let sign_in = |way: &Way, session: &Credential| -> Result<String> {
            way.sign_in(gateway, session)?.context("the gateway has refused a member")
        };
        let admitted = |way: &Way, headers: String| -> Result<String> {
            way.wait_for(&headers, 200)?;
            Ok(format!("{headers}\nOrigin: {}", way.origin()))
        };
        let with_link = |name: &'static str, status: u16, link: &Value| -> Result<Visitor> {
            let token = string(&link["token"])?;
            Visitor::new(name, status, shop, &|way| admitted(way, way.open_link(&token)?))
        };
        let (rival_origin, rival_secret) = create_rival(shop.fixture, &member_session)?;
        let forged_user = format!("Socialweb-User: {}", shop.fixture.user(MEMBER)?.did);
        let valid_link = create("link", "")?;
        let revoked_link = create("link", "")?;
        let revoked_secret = create("secret", "")?;
        let revoked_header = secret_header(&string(&revoked_secret["token"])?);
        let mut all = vec![
            Visitor::new("a stranger", 401, shop, &|_| Ok(forged_user.clone()))?,
            Visitor::new("a member", 200, shop, &|way| admitted(way, sign_in(way, &member_session)?))?,
            Visitor::new("a removed member", 401, shop, &|way| admitted(way, sign_in(way, &removed_session)?))?,
            Visitor::new("another tenant's site in a member's browser", 403, shop, &|way| {
                Ok(format!("{}\nOrigin: {rival_origin}", sign_in(way, &member_session)?))
            })?,
            Visitor::new("another tenant's secret", 401, shop, &|_| Ok(secret_header(&rival_secret)))?,
            Visitor::new("a header secret", 200, shop, &|way| admitted(way, secret_header(&secret)))?,
            Visitor::new("a revoked header secret", 401, shop, &|way| admitted(way, revoked_header.clone()))?,
            with_link("a valid link", 200, &valid_link)?,
            with_link("a revoked link", 401, &revoked_link)?,
        ];
        let expired_link = create("link", &format!("--expires-after {SHORT_LINK_LIFETIME}"))?;
        all.push(with_link("an expired link", 401, &expired_link)?);
        Ok(Self {
            all,
            secret,
            valid_link: string(&valid_link["token"])?,
            expired_link: string(&expired_link["token"])?,
            revoked_link: string(&revoked_link["token"])?,
            revoked_ids: [string(&revoked_link["credential"]["id"])?, string(&revoked_secret["credential"]["id"])?],
            removed_session,
        })
    }

    /// Revokes a link and a secret, removes a member, and waits for that and for the expiry of a link.
    pub(crate) fn end_access(&self, shop: &Shop<'_>) -> Result<()> {
        let Fixture { cli, gateway, .. } = shop.fixture;
        for id in &self.revoked_ids {
            cli.output(&format!("cluster access revoke {} {id}", shop.name))?;
        }
        let owner = shop.fixture.user("first.test")?.tokens();
        gateway.call(&owner, "removeMember", &json!({"member": REMOVED_MEMBER}))?;
        let way = &shop.ways[0];
        for visitor in &self.all {
            way.wait_for(visitor.at(way), visitor.status).context(visitor.name)?;
        }
        // A cookie's expiry is rounded down to seconds.
        until("the link's expiry", WAIT_TIMEOUT, || Ok(way.try_link(&self.expired_link)?.status == 403))
    }

    pub(crate) fn check(&self, shop: &Shop<'_>) -> Result<()> {
        wait_until_served(shop, &self.secret)?;
        shop.check_settings()?;
        for visitor in &self.all {
            for way in &shop.ways {
                way.expect(visitor.at(way), visitor.status).context(visitor.name)?;
                let handshake = way.open_websocket(visitor.at(way))?;
                handshake
                    .expect(visitor.status)
                    .with_context(|| format!("a WebSocket of {} at {way:?}", visitor.name))?;
            }
            shop.check_closed_ways(visitor.at(&shop.ways[0])).context(visitor.name)?;
        }
        for way in &shop.ways {
            way.try_link(&self.valid_link)?.expect(303)?;
            way.try_link(&self.expired_link)?.expect(403)?;
            way.try_link(&self.revoked_link)?.expect(403)?;
            let cookie = way.sign_in(&shop.fixture.gateway, &self.removed_session)?;
            ensure!(cookie.is_none(), "a removed member has signed in at {way:?}");
        }
        Ok(())
    }

    /// Checks that no cookie, link or secret of these visitors works in a copy of their cluster.
    pub(super) fn check_refused_by(&self, copy: &Shop<'_>) -> Result<()> {
        for way in &copy.ways {
            way.try_link(&self.valid_link)?.expect(403)?;
            for visitor in &self.all {
                for headers in visitor.headers.values() {
                    let credential = headers.lines().next().unwrap_or_default();
                    way.expect(credential, 401).with_context(|| format!("{} of the source", visitor.name))?;
                }
            }
        }
        Ok(())
    }
}

/// Waits until the secret gets the page on each way. No stranger may get it meanwhile.
fn wait_until_served(shop: &Shop<'_>, secret: &str) -> Result<()> {
    let header = secret_header(secret);
    for way in &shop.ways {
        let served = until(way.name, WAIT_TIMEOUT, || {
            ensure!(way.expect("", 200).is_err(), "a stranger gets the page at {way:?}");
            Ok(way.expect(&header, 200).is_ok())
        });
        served.with_context(|| format!("the last reply is {:?}", way.get("/", &header)))?;
    }
    Ok(())
}

/// Gives another account a private cluster, and returns its origin and a header secret.
fn create_rival(fixture: &Fixture, session: &Credential) -> Result<(String, String)> {
    let gateway = &fixture.gateway;
    let input = json!({"name": "rival", "access": "private"});
    until("the other tenant's cluster", WAIT_TIMEOUT, || {
        Ok(gateway.call(session, "createCluster", &input)?["phase"] == "Ready")
    })?;
    let site = Site::of_cluster(&gateway.call(session, "getCluster", &json!({"name": "rival"}))?["cluster"])?;
    let input = json!({"cluster": "rival", "kind": "secret", "name": "test"});
    let secret = string(&gateway.call(session, "createAccessCredential", &input)?["token"])?;
    Ok((Way::to("the other tenant", site).origin(), secret))
}
