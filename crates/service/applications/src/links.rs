//! Denies a call between two components unless a ComponentLink object allows it.

use crate::Runtime;
use crate::children::LinkSpec;
use async_trait::async_trait;
use std::sync::Arc;
use vault::{Error, Expected, Vault, Versioned};

/// The error of a call that no ComponentLink allows. The call has had no effect, and may be retried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "no ComponentLink allows {from} to call {to}; remove {from}-to-{to} from spec.disabledLinks, or create a link",
    from = .0.from,
    to = .0.to
)]
pub struct LinkDenied(pub(crate) LinkSpec);

/// Checks the calls from one component to another.
#[derive(Clone)]
pub struct Link {
    pub(crate) runtime: Runtime,
    pub(crate) spec: LinkSpec,
}

impl Link {
    /// Checks that a ComponentLink allows a call now. It reads only memory.
    ///
    /// # Errors
    /// If there is none. The first denial is also recorded as an Event.
    pub fn check(&self) -> Result<(), LinkDenied> {
        if self.runtime.0.state.borrow().links.contains(&self.spec) {
            return Ok(());
        }
        self.runtime.report(|state| state.denied.insert(self.spec.clone()));
        Err(LinkDenied(self.spec.clone()))
    }
}

pub(crate) struct LinkedVault {
    pub(crate) link: Link,
    pub(crate) inner: Arc<dyn Vault>,
}

impl LinkedVault {
    fn checked(&self) -> Result<&dyn Vault, Error> {
        let is_started = self.link.runtime.0.state.borrow().is_started;
        if is_started {
            self.link.check().map_err(|denied| Error::Failed(denied.to_string()))?;
        }
        Ok(&*self.inner)
    }
}

#[async_trait]
impl Vault for LinkedVault {
    async fn get(&self, path: &str) -> Result<Option<Versioned>, Error> {
        self.checked()?.get(path).await
    }

    async fn put(&self, path: &str, value: &[u8], expected: Expected) -> Result<u64, Error> {
        self.checked()?.put(path, value, expected).await
    }

    async fn delete(&self, path: &str, expected: Expected) -> Result<bool, Error> {
        self.checked()?.delete(path, expected).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, Error> {
        self.checked()?.list(prefix).await
    }
}
