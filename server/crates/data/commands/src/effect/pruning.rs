//! Shortens the record of a transaction that fills temporary keys and deletes them again.

use std::collections::BTreeMap;

use super::codec::put_receipt;
use super::{Effect, EffectIter, EffectsBuf};

/// Bounds the work for a record that mostly deletes.
const DELETES_MAX: usize = 10_000;

/// The payload without the effects on keys that it deletes later. `None` if that would not halve it.
pub fn without_deleted_keys(payload: &[u8]) -> Option<Vec<u8>> {
    let deleted = EffectIter::new(payload).flatten().filter_map(|(database, effect)| match effect {
        Effect::Delete { key } => Some(((database, key), (0, 0))),
        _ => None,
    });
    // For each key that is deleted: the bytes of its effects since it was last deleted, and the position of that.
    let mut keys = deleted.take(DELETES_MAX).collect::<BTreeMap<_, (usize, usize)>>();
    let mut dead_bytes = 0;
    if keys.is_empty() {
        return None;
    }
    let mut effects = EffectIter::new(payload);
    for position in 0.. {
        let before = effects.rest.len();
        let Some((database, effect)) = effects.next().transpose().ok()? else { break };
        // A rename or a swap carries a value to another key.
        let key = effect.key().filter(|_| !matches!(effect, Effect::Rename { .. }))?;
        let Some((bytes, deleted_at)) = keys.get_mut(&(database, key)) else { continue };
        *bytes += before - effects.rest.len();
        if matches!(effect, Effect::Delete { .. }) {
            dead_bytes += std::mem::take(bytes).saturating_sub(key.len() + 2);
            *deleted_at = position;
        }
    }
    if dead_bytes < payload.len() / 2 {
        return None;
    }
    let mut kept = EffectsBuf::default();
    for (position, (database, effect)) in EffectIter::new(payload).flatten().enumerate() {
        if keys.get(&(database, effect.key()?)).is_none_or(|(_, deleted_at)| position >= *deleted_at) {
            kept.push(database, &effect);
        }
    }
    let mut kept = kept.take();
    effects.receipts().for_each(|receipt| put_receipt(&mut kept, receipt));
    Some(kept)
}

#[cfg(test)]
mod tests {
    use carousel_protocol::Database;

    use super::*;

    const VALUE: &[u8] = &[0; 100];
    const DELETE: Effect<'_> = Effect::Delete { key: b"tmp" };

    fn set(key: &[u8]) -> Effect<'_> {
        Effect::Set { key, value: VALUE, expire_at_ms: None }
    }

    fn payload(effects: &[(u16, Effect<'_>)]) -> Vec<u8> {
        let mut all = EffectsBuf::default();
        effects.iter().for_each(|(database, effect)| all.push(Database::new(*database).unwrap(), effect));
        let mut all = all.take();
        put_receipt(&mut all, b"reply");
        all
    }

    #[test]
    fn the_last_delete_of_a_key_stays_with_what_follows_it_and_all_other_keys() {
        let mut effects = vec![(1, set(b"tmp")), (0, set(b"other"))];
        effects.extend([[(0, set(b"tmp")), (0, DELETE)]; 9].concat());
        effects.push((0, set(b"tmp")));
        let expected = [(1, set(b"tmp")), (0, set(b"other")), (0, DELETE), (0, set(b"tmp"))];
        assert_eq!(without_deleted_keys(&payload(&effects)), Some(payload(&expected)));
    }

    #[test]
    fn a_value_that_has_gone_to_another_key_is_kept() {
        let rename = Effect::Rename { key: b"tmp", database: Database::MAIN, to: b"result" };
        for carries in [rename, Effect::Swap { with: Database::new(1).unwrap() }] {
            assert_eq!(without_deleted_keys(&payload(&[(0, set(b"tmp")), (0, carries), (0, DELETE)])), None);
        }
    }
}
