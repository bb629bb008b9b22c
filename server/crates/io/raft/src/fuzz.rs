//! Entry points for the fuzz target `peer`, which cannot reach the private decoders.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::message::{Answer, Request, decode, encode};
use super::state_machine::Content;

/// The bytes as a request, as an answer, and as a snapshot.
///
/// # Panics
/// If what they decode to changes when it is encoded and decoded again.
pub fn message(bytes: &[u8]) {
    if let Some(Request::Raft { message, .. }) = round_trip(bytes) {
        message.highest_number();
    }
    round_trip::<Answer>(bytes);
    if let Ok(content) = Content::decode(bytes) {
        let again = content.encode();
        assert_eq!(Content::decode(&again).expect("just encoded").encode(), again);
    }
}

fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let message = decode(bytes).ok()?;
    let again = encode(&message);
    assert_eq!(encode(&decode::<T>(&again).expect("just encoded")), again);
    Some(message)
}
