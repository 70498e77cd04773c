//! Finds mistakes in a policy before it is used, by running its workflow for two made-up accounts.

use super::workflow::Workflow;
use super::{Perspective, Request, Terms};
use crate::error::invalid;
use crate::records::{FreeBid, Policy};
use crate::{Facts, Record, RecordType, RecordUri, Result, rkey};
use atproto::{Did, DidDocument};
use jiff::Timestamp;

impl Policy {
    /// Like [`Self::check`], but also rejects invalid expressions, unknown inputs and a policy too large to publish.
    pub fn lint(&self) -> Result<()> {
        let workflow = Workflow::parse(&self.workflow)?;
        let requester: &Did = &"did:web:requester.invalid".parse().map_err(invalid)?;
        let bidder: &Did = &"did:web:bidder.invalid".parse().map_err(invalid)?;
        let now = Timestamp::UNIX_EPOCH;
        // Creating the policy's record checks its size. Its reference also stands in for that of an RFP.
        let rfp = &Record::new(requester, rkey::singleton(), self, now)?.reference();
        let terms = Terms { rfp, bid: Some(rfp), accept: None, cpus: 1, bid_payload: FreeBid::NSID };
        for perspective in [Perspective::Bidder, Perspective::Requester] {
            let request = Request { perspective, requester, bidder, terms: Some(terms), now };
            workflow.lint(&NoRecords, &request, self.inputs(&request))?;
        }
        Ok(())
    }
}

/// A network in which no account has published anything.
struct NoRecords;

impl Facts for NoRecords {
    fn record(&self, _: &RecordUri) -> Result<Option<Record>> {
        Ok(None)
    }

    fn document(&self, _: &Did) -> Result<Option<DidDocument>> {
        Ok(None)
    }

    fn follows(&self, _: &Did, _: &Did) -> Result<bool> {
        Ok(false)
    }
}
