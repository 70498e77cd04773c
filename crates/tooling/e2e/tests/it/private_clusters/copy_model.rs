//! An owner, a member and two tokens make, open and delete copies in a random order, with only default settings. After
//! each step, a copy must have reached the outside service, and must admit a stranger, only if someone has opened it who may.

use super::PAGE;
use super::outside_service::OutsideService;
use super::way::{Way, secret_header};
use crate::pipelines::{deploy_script, site};
use anyhow::{Context, Result, ensure};
use e2e::gateway::{Credential, GatewayEnv, string};
use e2e::{Artifacts, Cli, CommandOutput, IMAGE, Kubectl, WAIT_TIMEOUT, until};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use std::net::Ipv4Addr;

pub(crate) const MEMBER: &str = "second.test";
const SOURCE: &str = "shop";
const MAX_COPIES: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Actor {
    Owner,
    /// Has `edit` in the whole account, until the owner removes them.
    Member,
    Token,
    /// Has all three grants.
    GrantedToken,
}

const ACTORS: [Actor; 4] = [Actor::Owner, Actor::Member, Actor::Token, Actor::GrantedToken];
const OPENINGS: [&str; 3] = ["--access public", "--outbound allow", "--cronjobs run"];

#[derive(Debug)]
struct CopyState {
    name: String,
    logical_cluster: String,
    is_preview: bool,
    /// The [`OPENINGS`] that were accepted.
    openings: Vec<&'static str>,
}

/// The server, and the people who use it.
pub(crate) struct Setup<'a> {
    pub(crate) gateway: &'a GatewayEnv,
    pub(crate) owner: &'a Cli,
    pub(crate) owner_handle: &'a str,
    /// A browser session of [`MEMBER`].
    pub(crate) member_session: Credential,
    /// The flags of the source's `cluster create`.
    pub(crate) source_flags: &'a str,
}

pub(crate) struct Model<'a> {
    setup: Setup<'a>,
    /// The address of the replica that visitors use.
    pub(crate) ip: Ipv4Addr,
    member: Cli,
    runner: Cli,
    token: String,
    granted_token: String,
    outside: OutsideService,
    random: StdRng,
    is_member: bool,
    copies: Vec<CopyState>,
    steps: Vec<String>,
}

impl<'a> Model<'a> {
    /// Deploys the public source, whose app calls the outside service before it serves, and then repeatedly.
    pub(crate) fn start(setup: Setup<'a>) -> Result<Self> {
        let Setup { gateway, owner, owner_handle, member_session, source_flags } = &setup;
        let outside = OutsideService::start()?;
        let call = outside.call("/mail");
        let script = format!(
            "{call}; mkdir -p /www; echo {PAGE} > /www/index.html; httpd -p $PORT -h /www; \
             while true; do sleep 1; {call}; done"
        );
        owner.output(&format!("cluster create {SOURCE} {source_flags}"))?;
        deploy_script(owner, &format!("{IMAGE} --name {SOURCE} --port 80"), &script)?.ok()?;
        let kubectl = owner.kubectl("source.kubeconfig", SOURCE)?;
        kubectl.run_ok(&["create", "cronjob", "mail", "--image", IMAGE, "--schedule=0 0 29 2 *"])?;
        ensure!(outside.count(&kubectl.logical_cluster()?) > 0, "the source has not reached the outside service");

        owner.output(&format!("member add {MEMBER} --role edit"))?;
        let member = Cli::client(Artifacts::from_environment()?)?;
        let login = member.stream(&format!("login {MEMBER} --gateway {}", gateway.url))?;
        let prompt = login.wait_for_output("Waiting for approval", WAIT_TIMEOUT)?;
        let code = regex::Regex::new("[A-Z]{4}-[A-Z]{4}")?.find(&prompt).context("`login` printed no code")?;
        gateway.call(member_session, "approveDeviceLogin", &json!({"userCode": code.as_str()}))?;
        ensure!(login.wait(WAIT_TIMEOUT)?.0.success(), "the member's login has failed");
        member.output(&format!("member switch {owner_handle}"))?;
        let rights = format!("--cluster copy-* --fork-of {SOURCE} --allow deploy,test");
        Ok(Self {
            ip: Ipv4Addr::LOCALHOST,
            member,
            runner: Cli::client(Artifacts::from_environment()?)?,
            token: owner.output(&format!("token create plain {rights}"))?,
            granted_token: owner.output(&format!("token create granted {rights},public,outbound,cronjobs"))?,
            outside,
            random: StdRng::seed_from_u64(test_support::seed()),
            is_member: true,
            copies: Vec::new(),
            steps: Vec::new(),
            setup,
        })
    }

    fn run(&mut self, actor: Actor, line: &str) -> Result<CommandOutput> {
        self.steps.push(format!("{actor:?}: {line}"));
        let token = match actor {
            Actor::Owner => return self.setup.owner.run(line),
            Actor::Member => return self.member.run(line),
            Actor::Token => &self.token,
            Actor::GrantedToken => &self.granted_token,
        };
        let url = atproto::http::origin(&self.setup.gateway.url);
        self.runner.run_with_env(line, &[("SOCIALWEB_GATEWAY", &url), ("SOCIALWEB_TOKEN", token.trim())])
    }

    /// Takes random steps, and checks all copies after each.
    pub(crate) fn take_steps(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            self.step().with_context(|| format!("after {:#?}", self.steps))?;
            self.check("")?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<()> {
        let actor = *ACTORS.choose(&mut self.random).unwrap();
        let opening = *OPENINGS.choose(&mut self.random).unwrap();
        if self.copies.is_empty() {
            return self.create(Actor::Token, None);
        }
        let index = self.random.random_range(0..self.copies.len());
        let name = self.copies[index].name.clone();
        match self.random.random_range(0..8) {
            0 | 1 => self.create(actor, None),
            2 => self.create(actor, Some(opening)),
            3..=5 => {
                let is_allowed =
                    actor == Actor::Owner || (actor == Actor::GrantedToken && self.copies[index].is_preview);
                let run = self.run(actor, &format!("cluster update {name} {opening}"))?;
                // The client sends no request for a mode that the cluster has.
                let is_unchanged = opening == OPENINGS[0] && self.copies[index].openings.contains(&opening);
                ensure!(is_unchanged || run.status.success() == is_allowed, "{run:?}");
                self.copies[index].openings.extend(is_allowed.then_some(opening));
                Ok(())
            }
            6 => self.run(Actor::Owner, &format!("cluster sleep {name}"))?.ok().map(drop),
            _ => self.toggle_membership(index),
        }
    }

    /// Copies the source or an earlier copy, whose openings the new one must not inherit.
    fn create(&mut self, actor: Actor, opening: Option<&'static str>) -> Result<()> {
        if self.copies.len() == MAX_COPIES {
            let oldest = self.copies.remove(0);
            self.run(Actor::Owner, &format!("cluster delete {}", oldest.name))?.ok()?;
        }
        let name = format!("copy-{}", self.steps.len());
        let source = match self.copies.last() {
            Some(copy) if self.random.random() => copy.name.clone(),
            _ => SOURCE.to_owned(),
        };
        let is_token = matches!(actor, Actor::Token | Actor::GrantedToken);
        let kinds = if actor == Actor::Owner { 3 } else { 2 };
        let (line, is_preview) = match self.random.random_range(0..kinds) {
            0 => {
                (format!("deploy {IMAGE} --name {SOURCE} --cluster {name} --fork-of {source} --env COPY={name}"), true)
            }
            1 if is_token => (format!("cluster fork {SOURCE} {name} --expires-after 1h"), true),
            1 => (format!("cluster fork {source} {name}"), false),
            _ => {
                self.run(actor, &format!("cluster export {source} {name}.cluster"))?.ok()?;
                (format!("cluster import {name}.cluster {name}"), false)
            }
        };
        let may_create = actor != Actor::Member || self.is_member;
        let may_open = matches!(actor, Actor::Owner | Actor::GrantedToken);
        let run = self.run(actor, &format!("{line} {}", opening.unwrap_or_default()))?;
        ensure!(run.status.success() == (may_create && (may_open || opening.is_none())), "{run:?}");
        let cluster = self.setup.owner.run(&format!("cluster get {name}"))?;
        ensure!(cluster.status.success() == run.status.success(), "{cluster:?}");
        if !run.status.success() {
            return Ok(());
        }
        if opening == Some(OPENINGS[2]) && source != SOURCE {
            // The CronJob can be suspended in the source.
            self.run(Actor::Owner, &format!("cluster update {name} {}", OPENINGS[2]))?.ok()?;
        }
        let logical_cluster = self.kubectl(&name)?.logical_cluster()?;
        self.copies.push(CopyState { name, logical_cluster, is_preview, openings: Vec::from_iter(opening) });
        Ok(())
    }

    /// A removed member is a stranger, also with a visit token from before.
    fn toggle_membership(&mut self, index: usize) -> Result<()> {
        self.is_member = !self.is_member;
        if self.is_member {
            return self.run(Actor::Owner, &format!("member add {MEMBER} --role edit"))?.ok().map(drop);
        }
        let name = self.copies[index].name.clone();
        let visit = secret_header(&self.run(Actor::Member, &format!("cluster access token {name}"))?.ok()?);
        self.way(&name)?.wait_for(&visit, 200)?;
        self.run(Actor::Owner, &format!("member remove {MEMBER}"))?.ok()?;
        let is_public = self.copies[index].openings.contains(&OPENINGS[0]);
        self.way(&name)?.wait_for(&visit, if is_public { 200 } else { 401 })
    }

    fn kubectl(&self, name: &str) -> Result<Kubectl> {
        self.setup.gateway.kubectl(&self.setup.owner.output(&format!("cluster kubeconfig {name}"))?)
    }

    fn way(&self, name: &str) -> Result<Way> {
        let url = string(&self.setup.owner.json(&format!("cluster get {name}"))?["status"]["ingressUrl"])?;
        Ok(Way { name: "the copy", site: site(&url)?, ip: self.ip })
    }

    /// Checks all copies, after an `event` that is no step of the model.
    pub(crate) fn check(&mut self, event: &str) -> Result<()> {
        self.steps.extend((!event.is_empty()).then(|| event.to_owned()));
        for copy in &self.copies {
            self.check_copy(copy).with_context(|| format!("{copy:?} after {:#?}", self.steps))?;
        }
        Ok(())
    }

    fn check_copy(&self, copy: &CopyState) -> Result<()> {
        let [is_public, may_connect, runs_cron_jobs] = OPENINGS.map(|opening| copy.openings.contains(&opening));
        let owner = self.setup.owner;
        let way = self.way(&copy.name)?;
        if !is_public {
            ensure!(way.get("/", "")?.status != 200, "a stranger was admitted");
        }
        // The app serves only after an attempt to connect.
        way.wait_for(&secret_header(&owner.output(&format!("cluster access token {}", copy.name))?), 200)?;
        way.wait_for("", if is_public { 200 } else { 401 })?;
        let calls = || self.outside.count(&copy.logical_cluster);
        if may_connect {
            let earlier_calls = calls();
            until("a call of the opened copy", WAIT_TIMEOUT, || Ok(calls() > earlier_calls))?;
        } else {
            let describe = format!("cluster get {}", copy.name);
            until("the report", WAIT_TIMEOUT, || Ok(owner.output(&describe)?.contains(&self.outside.destination())))?;
            ensure!(calls() == 0, "the copy has reached the outside service");
        }
        let is_suspended = self.kubectl(&copy.name)?.get("cronjob/mail")?["spec"]["suspend"] == true;
        ensure!(is_suspended != runs_cron_jobs, "the CronJob has `suspend: {is_suspended}`");
        Ok(())
    }

    /// Makes sure that a copy with all protections exists, and returns its logical cluster.
    pub(crate) fn add_closed_copy(&mut self) -> Result<String> {
        self.create(Actor::Owner, None)?;
        self.check("")?;
        Ok(self.copies.last().unwrap().logical_cluster.clone())
    }

    /// Runs `cluster VERB` on the copies and the source.
    pub(crate) fn run_on_all(&mut self, verb: &str) -> Result<()> {
        let names: Vec<String> = self.copies.iter().map(|copy| copy.name.clone()).collect();
        for name in names.iter().map(String::as_str).chain([SOURCE]) {
            self.run(Actor::Owner, &format!("cluster {verb} {name}"))?.ok()?;
        }
        Ok(())
    }
}

mod long {
    use super::*;
    use crate::remote_cli::Fixture;
    use e2e::Mode;
    use e2e::ingress::LISTEN_FLAG;
    use e2e::market::{Market, TENANT_HANDLE};
    use test_support::rounds;

    fn run_with_restart(setup: Setup<'_>) -> Result<()> {
        let env = &setup.gateway.env;
        let owner = setup.owner;
        let mut model = Model::start(setup)?;
        model.take_steps(rounds(8, 40))?;
        model.add_closed_copy()?;
        env.stop()?;
        env.start()?;
        until("the gateway", WAIT_TIMEOUT, || owner.output("cluster get shop").map(|_| true))?;
        model.check("a restart")?;
        model.run_on_all("sleep")?;
        model.check("a sleep")?;
        model.take_steps(rounds(4, 20))?;
        model.run_on_all("delete")
    }

    #[test]
    fn copies_on_local_nodes_keep_their_isolation() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        fixture.user(MEMBER)?;
        let Fixture { gateway, cli: owner, .. } = &fixture;
        let member_session = gateway.sign_in(MEMBER)?;
        run_with_restart(Setup { gateway, owner, owner_handle: "first.test", member_session, source_flags: "" })?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn copies_on_rented_nodes_keep_their_isolation() -> Result<()> {
        let market = Market::simulated(2, &[LISTEN_FLAG])?;
        market.network.account(MEMBER)?;
        run_with_restart(Setup {
            gateway: &market.gateway,
            owner: &market.cli,
            owner_handle: TENANT_HANDLE,
            member_session: market.sign_in(MEMBER)?,
            source_flags: "--node-provider market",
        })?;
        market.teardown()
    }
}
