//! Ends a feed whose password has been replaced. Its open connections still work, so only a new one tells.
//!
//! One node's refusal is not enough: that node may have just joined, or may have lost its directory and with it the users.

use std::time::Duration;

use super::{FeedError, Link};

/// After a node has refused the login for this long, the login is tried at all nodes.
pub(super) const REFUSAL_PATIENCE: Duration = Duration::from_secs(5);

/// Fails if some of these unused links are refused, and none gets in.
pub(super) async fn check_login(links: Vec<Link>) -> Result<(), FeedError> {
    let mut outcome = Ok(());
    for link in links {
        match link.connect().await {
            Ok(_) => return Ok(()),
            Err(error) if link.is_refused() => outcome = Err(FeedError::Refused(error.to_string())),
            Err(_) => {}
        }
    }
    outcome
}
