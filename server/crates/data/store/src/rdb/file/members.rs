//! The expiry times that KeyDB gives to the members of a hash, a set or a sorted set.
//!
//! They are not part of the value. Each is a pair of auxiliary fields that follows the key's record:
//!
//! ```text
//! "keydb-subexpire-key" | member | "keydb-subexpire-when" | Unix milliseconds, as text
//! ```

use std::collections::BTreeMap;

use carousel_protocol::resp::number::parse_i64;

use super::super::save::{put_len, put_text};
use super::super::{LoadError, Part, Seal, kind, load};

const MEMBER_FIELD: &[u8] = b"keydb-subexpire-key";
const TIME_FIELD: &[u8] = b"keydb-subexpire-when";

/// The latest expiry time that Redis allows for a hash field.
const FIELD_EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// The expiring members of one key.
#[derive(Debug, Default)]
pub struct MemberExpiries {
    /// By member. `None` if the time is missing or out of range.
    times_ms: BTreeMap<Vec<u8>, Option<u64>>,
    /// The member whose time comes next.
    open_member: Option<Vec<u8>>,
}

impl MemberExpiries {
    /// How many members expire.
    pub fn count(&self) -> u64 {
        self.times_ms.len() as u64
    }

    /// Gives the fields of the hash in `payload` their expiry times. Returns how many times are left out.
    /// Any other payload stays as it is, and all its times are left out.
    pub fn apply_to(&self, payload: &mut Vec<u8>) -> u64 {
        let Some(earliest_ms) = self.times_ms.values().flatten().min() else { return self.count() };
        let Ok(hash) = self.expiring_hash(payload, *earliest_ms) else { return self.count() };
        *payload = hash;
        self.times_ms.values().filter(|time_ms| time_ms.is_none()).count() as u64
    }

    /// Takes an auxiliary field. Returns false if the field is about something else.
    pub(super) fn add(&mut self, name: &[u8], value: &[u8]) -> bool {
        match name {
            MEMBER_FIELD => {
                self.times_ms.insert(value.to_vec(), None);
                self.open_member = Some(value.to_vec());
            }
            TIME_FIELD => {
                if let Some(member) = self.open_member.take() {
                    self.times_ms.insert(member, parse_time_ms(value));
                }
            }
            _ => return false,
        }
        true
    }

    /// The payload of the same hash, in the form of [`kind::HASH_EXPIRING`].
    fn expiring_hash(&self, payload: &[u8], earliest_ms: u64) -> Result<Vec<u8>, LoadError> {
        let mut fields = Vec::new();
        let mut field_count = 0;
        load(payload, &mut |part| {
            let Part::Field(field, value) = part else { return Err(LoadError::Format) };
            let time_ms = self.times_ms.get(field).copied().flatten();
            put_len(&mut fields, time_ms.map_or(0, |time_ms| time_ms - earliest_ms + 1));
            put_text(&mut fields, field);
            put_text(&mut fields, value);
            field_count += 1;
            Ok(())
        })?;

        let mut hash = vec![kind::HASH_EXPIRING];
        hash.extend_from_slice(&earliest_ms.to_le_bytes());
        put_len(&mut hash, field_count);
        hash.extend_from_slice(&fields);
        let mut seal = Seal::new();
        seal.add(&hash);
        hash.extend_from_slice(&seal.end());
        Ok(hash)
    }
}

/// A time of 0 or less is in the past, but a payload cannot hold it.
fn parse_time_ms(text: &[u8]) -> Option<u64> {
    let time_ms = parse_i64(text)?.max(1).unsigned_abs();
    (time_ms <= FIELD_EXPIRY_MS_MAX).then_some(time_ms)
}
