//! The message texts in backups that programs read. They are stored, so they must not change.

/// The cause for a file that must exist, but does not.
pub const MISSING: &str = "the file is missing on the host; `admin missing-files` lists all of them";
/// The cause for a disk image that is shorter than it once was.
pub const TRUNCATED: &str = "the file is truncated on the host; `admin missing-files` lists all of them";
/// The cause for the directory `clusters` if it is not mounted.
pub const NOT_MOUNTED: &str = "it is not the directory to which the server wrote its files; mount their disk there";

/// The way in which a server has lost a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// See [`MISSING`].
    Missing,
    /// See [`TRUNCATED`].
    Truncated,
    /// See [`NOT_MOUNTED`].
    NotMounted,
}

/// Returns the loss that the stored cause of an omission or a delay reports, if any.
pub fn loss(cause: &str) -> Option<Loss> {
    let losses = [(MISSING, Loss::Missing), (TRUNCATED, Loss::Truncated), (NOT_MOUNTED, Loss::NotMounted)];
    losses.into_iter().find(|(text, _)| cause.contains(*text)).map(|(_, loss)| loss)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_causes_keep_their_texts() {
        assert_eq!(MISSING, "the file is missing on the host; `admin missing-files` lists all of them");
        assert_eq!(TRUNCATED, "the file is truncated on the host; `admin missing-files` lists all of them");
        assert_eq!(NOT_MOUNTED, "it is not the directory to which the server wrote its files; mount their disk there");
    }

    #[test]
    fn a_loss_is_found_in_a_longer_cause() {
        assert_eq!(loss(&format!("cannot read: {MISSING}")), Some(Loss::Missing));
        assert_eq!(loss(TRUNCATED), Some(Loss::Truncated));
        assert_eq!(loss(NOT_MOUNTED), Some(Loss::NotMounted));
        assert_eq!(loss("permission denied"), None);
    }
}
