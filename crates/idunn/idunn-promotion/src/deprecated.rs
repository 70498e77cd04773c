//! Deprecated aliases of renamed items.

use crate::{Phase, ProbeResult, State, Stop};
use idunn_runtime::Name;

pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::WaitReason as Note;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `ProbeResult`")]
    pub type Answer = crate::ProbeResult;
}

pub(crate) mod continuity {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `CRASH_LOOP_THRESHOLD`")]
    pub const MANY: usize = crate::continuity::CRASH_LOOP_THRESHOLD;
}

impl Phase {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_advancing`")]
    #[must_use]
    pub fn is_forward(self) -> bool {
        self.is_advancing()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `activity`")]
    #[must_use]
    pub fn doing(self) -> &'static str {
        self.activity()
    }
}

impl ProbeResult {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_previous_failures`")]
    #[must_use]
    pub fn after(self, previous: Option<&Self>) -> Self {
        self.with_previous_failures(previous)
    }
}

impl State {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `has_command`")]
    #[must_use]
    pub fn knows(&self, id: &Name) -> bool {
        self.has_command(id)
    }
}

impl Stop {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_clear`")]
    #[must_use]
    pub fn admits(&self) -> bool {
        self.is_clear()
    }
}
