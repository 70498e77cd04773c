//! Former names of public items.

use crate::container::Runtime;
use crate::image::{Error, ImageOptions, Images};

impl Runtime {
    /// See [`Runtime::is_running`].
    #[deprecated(note = "renamed to `is_running`")]
    pub fn running(&self, id: &str) -> bool {
        self.is_running(id)
    }
}

impl Images {
    /// See [`Images::with_registry_options`].
    #[deprecated(note = "renamed to `with_registry_options`")]
    pub fn pulling(self, options: ImageOptions) -> Result<Self, Error> {
        self.with_registry_options(options)
    }
}
