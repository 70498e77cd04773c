//! The bidder's [`Role`]. It keeps one [`Bid`] per RFP, which also tracks the VM after the accept.

use crate::{Driver, ErrorKind, Inputs, Kind, Object, Repository, Result, Role, secrets};
use async_trait::async_trait;
use atproto::Did;
use jiff::Timestamp;
use market_protocol::bidder::{self, Bid, Context, HostRefusal, Options, Usage};
use market_protocol::outbox::{Action, Outbox};
use market_protocol::records::{KeyBinding, TerminationReason, Vm};
use market_protocol::{Message, MessageKind, Signer, StrongRef, rkey};
use parking_lot::Mutex;
use std::sync::Arc;
use vault::Vault;

/// A bidder's bids. Each is named after the key of its bid record.
pub type Bids = Driver<Bidder>;

/// Runs the VMs on a bidder's host. A call may be repeated after a crash.
#[async_trait]
pub trait VmHost: Send + Sync + 'static {
    /// Checks that the host can run a VM.
    fn check(&self, vm: &Vm) -> Result<(), HostRefusal>;

    /// Starts a VM, unless one with this ID exists or has exited. Any error but `Unavailable` ends the contract.
    async fn start(&self, id: &str, bid: &Bid) -> Result<()>;

    /// Destroys a VM and its disks, if they exist. Every error is retried.
    async fn destroy(&self, id: &str) -> Result<()>;

    /// Like [`Self::destroy`], for a VM that its requester has released. The host may first let the guest shut down.
    async fn release(&self, id: &str, _bid: &Bid) -> Result<()> {
        self.destroy(id).await
    }

    /// Whether the process is about to stop. The driver then stores each new RFP, and the next process bids on it.
    fn is_draining(&self) -> bool {
        false
    }
}

/// A bidder's account, configuration and VMs.
pub struct Bidder {
    pub(crate) repository: Repository,
    signer: Signer,
    options: Mutex<Arc<Options>>,
    host: Arc<dyn VmHost>,
}

impl Bidder {
    /// Loads the account's signing key from the vault, or generates it.
    pub async fn open(
        repository: Repository,
        vault: &dyn Vault,
        options: Options,
        host: Arc<dyn VmHost>,
    ) -> Result<Self> {
        let signer = secrets::load_signer(vault, repository.did()).await?;
        Ok(Self { repository, signer, options: Mutex::new(Arc::new(options)), host })
    }

    /// Returns the configuration.
    pub fn options(&self) -> Arc<Options> {
        self.options.lock().clone()
    }

    /// Replaces the configuration, for example to suspend bidding.
    pub fn set_options(&self, options: Options) {
        *self.options.lock() = Arc::new(options);
    }
}

impl Bids {
    /// Returns the reserved resources and the number of open bids.
    pub fn usage(&self) -> Usage {
        Usage::of(self.list().iter().map(|object| &object.state))
    }

    /// Applies `change` to a bid, and stores the result if it succeeds. `change` may run more than once.
    pub async fn update(
        &self,
        name: &str,
        change: impl Fn(&mut Bid, &Context<'_>) -> Result<()> + Send + Sync,
    ) -> Result<()> {
        self.modify(name, &self.role().signer, |inputs, object| {
            with_context(inputs, |context| change(&mut object.state, context))
        })
        .await
    }
}

/// Runs `transition` with the bidder's current configuration and usage.
fn with_context<T>(inputs: Inputs<'_, Bidder>, transition: impl FnOnce(&Context<'_>) -> T) -> T {
    let Inputs { driver, facts, signer } = inputs;
    transition(&Context {
        facts,
        signer,
        options: &driver.role().options(),
        usage: driver.usage(),
        check_vm: &|vm| driver.role().host.check(vm),
        now: Timestamp::now(),
    })
}

#[async_trait]
impl Role for Bidder {
    type State = Bid;

    const KIND: Kind = Kind::Bid;
    const MESSAGES: [MessageKind; 3] = [MessageKind::Rfp, MessageKind::Accept, MessageKind::Event];
    const KEY_PURPOSE: &'static str = KeyBinding::BIDDER;
    /// Concurrent transitions could reserve the same free capacity twice.
    const CONCURRENT_TRANSITIONS: usize = 1;

    fn single_account(&self) -> Option<&Did> {
        Some(&self.signer.did)
    }

    async fn signer(&self, _: &Did) -> Result<Signer> {
        Ok(self.signer.clone())
    }

    async fn repository(&self, _: &Did) -> Result<Repository> {
        Ok(self.repository.clone())
    }

    async fn control_vm(&self, bid: &Bid, action: &Action) -> Result<()> {
        let termination = bid.contract.as_ref().and_then(|contract| contract.termination.as_ref());
        let is_released = termination.is_some_and(|report| report.reason == TerminationReason::DeletedOnRequest);
        match action {
            Action::StartVm(id) => self.host.start(id, bid).await,
            Action::DestroyVm(id) if is_released => self.host.release(id, bid).await,
            Action::DestroyVm(id) => self.host.destroy(id).await,
            _ => Err(ErrorKind::InvalidRequest.error("not a VM action")),
        }
    }

    fn rfp(bid: &Bid) -> Option<&StrongRef> {
        Some(&bid.rfp)
    }

    fn outbox(bid: &Bid) -> &Outbox {
        &bid.outbox
    }

    fn state_name(bids: &Bids, rfp: &StrongRef) -> Option<String> {
        Some(rkey::bid(&bids.role().signer.did, rfp).to_string())
    }

    fn involves(bid: &Bid, peer: &Did) -> bool {
        bid.rfp.uri.repo == *peer
    }

    fn accepts_from_stranger(_: &Bids, message: &Message) -> bool {
        message.kind == MessageKind::Rfp
    }

    fn receive(inputs: Inputs<'_, Self>, object: &mut Option<Object<Bid>>, message: &Message) -> Result<()> {
        if object.is_none() && message.kind == MessageKind::Rfp {
            if inputs.driver.role().host.is_draining() {
                // The inbox stores a message whose error is retryable.
                return Err(ErrorKind::Unavailable.error("the bidder is stopping"));
            }
            inputs.driver.check_write_budget()?;
        }
        // An RFP creates the bid. A rejected accept closes it, so it is put back even after an error.
        let mut bid = object.take().map(|object| object.state);
        let result = with_context(inputs, |context| bidder::receive(context, &mut bid, message));
        if let Some(bid) = bid {
            let name = bid.reference.uri.rkey.to_string();
            *object = Some(Object::new(name, bid));
        }
        result
    }

    fn reconcile(inputs: Inputs<'_, Self>, bid: &mut Bid) -> Option<Timestamp> {
        with_context(inputs, |context| bid.reconcile(context))
    }

    fn complete(inputs: Inputs<'_, Self>, bid: &mut Bid, id: u64, result: &Result<()>) -> Result<()> {
        with_context(inputs, |context| bid.complete(context, id, result))
    }

    fn is_finished(object: &Object<Bid>) -> bool {
        object.state.is_finished(Timestamp::now())
    }
}
