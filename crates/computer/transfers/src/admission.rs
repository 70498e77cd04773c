//! Limits the copies that accounts run at the same time. The operator's copies are exempt.
//!
//! | Permit | Held | Limit |
//! | --- | --- | --- |
//! | Account | From start to end. It also makes the check of the volume limit reliable | One per account |
//! | Work | While objects are in memory, and never while the server waits for a client | [`MAX_WORKING_COPIES`] |
//! | Stream | By an export or an import, from start to end. Each has a thread and a few buffers | [`MAX_STREAMS`] |

use api::account::ROOT;
use apimachinery::status::ApiError;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const MAX_WORKING_COPIES: usize = 8;
const MAX_STREAMS: usize = 32;
/// How long an import that has received its objects waits for a work permit.
const WORK_TIMEOUT: Duration = Duration::from_secs(60);

/// Clones share the same state.
#[derive(Clone)]
pub(super) struct Admission {
    busy_accounts: Arc<Mutex<BTreeSet<String>>>,
    work: Arc<Semaphore>,
    streams: Arc<Semaphore>,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            busy_accounts: Arc::default(),
            work: Arc::new(Semaphore::new(MAX_WORKING_COPIES)),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        }
    }
}

impl Admission {
    /// Admits a fork or a restore.
    pub(super) fn admit_copy(&self, workspace: &str) -> Result<(AccountPermit, WorkPermit), ApiError> {
        let account = self.lock_account(workspace)?;
        let work = account.try_work()?;
        Ok((account, work))
    }

    /// Admits an export or an import.
    pub(super) fn admit_stream(&self, workspace: &str) -> Result<AccountPermit, ApiError> {
        let mut account = self.lock_account(workspace)?;
        if workspace != ROOT {
            let permit = self.streams.clone().try_acquire_owned();
            account.stream = Some(permit.map_err(|_| busy("exports and imports"))?);
        }
        Ok(account)
    }

    fn lock_account(&self, workspace: &str) -> Result<AccountPermit, ApiError> {
        if workspace != ROOT && !self.busy_accounts.lock().insert(workspace.to_owned()) {
            let message = "the account has a fork, export, import or restore in progress; wait for it";
            return Err(ApiError::too_many_requests(message, 1));
        }
        Ok(AccountPermit { admission: self.clone(), workspace: workspace.to_owned(), stream: None })
    }
}

fn busy(operations: &str) -> ApiError {
    let message = format!("the server is busy with the {operations} of other accounts; try again later");
    ApiError::too_many_requests(message, 1)
}

pub(super) struct AccountPermit {
    admission: Admission,
    workspace: String,
    stream: Option<OwnedSemaphorePermit>,
}

pub(super) struct WorkPermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl AccountPermit {
    pub(super) fn try_work(&self) -> Result<WorkPermit, ApiError> {
        if self.workspace == ROOT {
            return Ok(WorkPermit { _permit: None });
        }
        let permit = self.admission.work.clone().try_acquire_owned().map_err(|_| busy("copies"))?;
        Ok(WorkPermit { _permit: Some(permit) })
    }

    pub(super) async fn wait_for_work(&self) -> Result<WorkPermit, ApiError> {
        if self.workspace == ROOT {
            return Ok(WorkPermit { _permit: None });
        }
        match tokio::time::timeout(WORK_TIMEOUT, self.admission.work.clone().acquire_owned()).await {
            Ok(Ok(permit)) => Ok(WorkPermit { _permit: Some(permit) }),
            _ => Err(busy("copies")),
        }
    }
}

impl Drop for AccountPermit {
    fn drop(&mut self) {
        self.admission.busy_accounts.lock().remove(&self.workspace);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused<T>(result: Result<T, ApiError>, text: &str) -> bool {
        result.is_err_and(|error| error.code == 429 && error.message.contains(text))
    }

    #[test]
    fn streams_block_only_other_streams_and_their_own_account() {
        let admission = Admission::default();
        let streams: Vec<_> = (0..MAX_STREAMS).map(|index| admission.admit_stream(&format!("s{index}"))).collect();
        assert!(streams.iter().all(Result::is_ok));
        assert!(is_refused(admission.admit_stream("c0"), "exports and imports of other accounts"));
        assert!(is_refused(admission.admit_copy("s0"), "the account has a fork"));

        let mut copies: Vec<_> =
            (0..MAX_WORKING_COPIES).map(|index| admission.admit_copy(&format!("c{index}"))).collect();
        assert!(copies.iter().all(Result::is_ok));
        assert!(is_refused(admission.admit_copy("late"), "copies of other accounts"));
        assert!(admission.admit_copy(ROOT).is_ok() && admission.admit_stream(ROOT).is_ok());
        copies.pop();
        assert!(admission.admit_copy("late").is_ok());
    }
}
