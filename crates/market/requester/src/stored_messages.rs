//! The message text in a Cluster's rentals that the requester reads back. It is stored, so it must not change.

use api::market::RentalBid;

/// The message of a winning bid whose node cannot attach volumes.
pub(crate) const NO_VOLUMES: &str = "its nodes cannot attach volumes";
/// The message of a winning bid whose node can attach volumes, but cannot mount the host's images.
pub(crate) const NO_IMAGES: &str = "its nodes cannot mount images";

/// A node that cannot attach volumes cannot attach images either.
pub(crate) fn lacks_images(bid: &RentalBid) -> bool {
    matches!(bid.message.as_deref(), Some(NO_VOLUMES | NO_IMAGES))
}

pub(crate) fn lacks_volumes(bid: &RentalBid) -> bool {
    bid.message.as_deref() == Some(NO_VOLUMES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_bid_without_volumes_is_recognised() {
        let message = Some("its nodes cannot attach volumes".to_owned());
        assert!(lacks_volumes(&RentalBid { message, ..RentalBid::default() }));
        assert!(!lacks_volumes(&RentalBid::default()));
    }
}
