//! `rotate-secret`: replaces the secret that the cluster has made for its peer port.

use std::time::Duration;

use anyhow::Result;

use crate::connect::ask::Target;
use crate::{Verdict, note, say};

/// The rotation waits for the config group four times.
const TIMEOUT: Duration = Duration::from_secs(60);

/// `cluster-admin rotate-secret`.
pub async fn rotate(target: &Target) -> Result<Verdict> {
    let absent: Vec<String> = target.carousel(&["ROTATESECRET"], TIMEOUT).await?;
    say("the cluster has a new secret, and accepts no new connection with the old one");
    for node in absent {
        note(format!(
            "{node} does not answer. It gets the new secret when it returns, if it knows the password"
        ));
    }
    Ok(Verdict::Good)
}
