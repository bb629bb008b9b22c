//! Merges the replies to the parts of a command that was split by its keys.

use carousel_protocol::command_table::Merge;

use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Reply, ReplyWriter, Version, parse_reply};

/// Merges the parts' replies, each given with the positions of its keys among all keys. If a part failed, the first
/// error is the reply.
pub fn merge(merge: Merge, version: Version, parts: &[(Vec<u8>, Vec<usize>)]) -> Vec<u8> {
    if let Some((error, _)) = parts.iter().find(|(bytes, _)| bytes.first() == Some(&b'-')) {
        return error.clone();
    }
    if merge == Merge::PerKey
        && let Some(merged) = by_position(version, parts)
    {
        return merged;
    }
    merge_parsed(merge, version, parts).unwrap_or_else(|| {
        b"-ERR another node sent an unexpected reply; the command may have been executed\r\n".into()
    })
}

/// `None` if a part is not a reply of the right type.
fn merge_parsed(merge: Merge, version: Version, parts: &[(Vec<u8>, Vec<usize>)]) -> Option<Vec<u8>> {
    let mut replies = Vec::with_capacity(parts.len());
    for (bytes, keys) in parts {
        match parse_reply(bytes).ok()? {
            Some((reply, _)) => replies.push((reply, keys)),
            // This part was cut off at the output limit, so the merged reply would exceed it too.
            None => return Some(bytes.clone()),
        }
    }
    let replies = replies.into_iter();
    let mut out = Vec::new();
    let mut writer = ReplyWriter::new(&mut out, version);
    match merge {
        Merge::Sum => writer.integer(replies.map(|(reply, _)| integer(&reply)).sum::<Option<_>>()?),
        Merge::Ok => writer.ok(),
        Merge::PerKey | Merge::Concat => {
            let mut elements: Vec<(usize, Reply)> = Vec::new();
            for (reply, keys) in replies {
                let Reply::Array(items) = reply else { return None };
                let base = elements.len();
                let place = |i: usize| keys.get(i).copied().unwrap_or(base + i);
                elements.extend(items.into_iter().enumerate().map(|(i, item)| (place(i), item)));
            }
            elements.sort_by_key(|element| element.0);
            writer.array(elements.len());
            for (_, element) in elements {
                match element {
                    Reply::Bulk(bytes) => writer.bulk(&bytes),
                    Reply::Null => writer.null(),
                    _ => return None,
                }
            }
        }
        Merge::Any => {
            let found = replies.map(|(reply, _)| reply).find(|reply| *reply != Reply::Null);
            match found {
                Some(Reply::Bulk(bytes)) => writer.bulk(&bytes),
                None => writer.null(),
                Some(_) => return None,
            }
        }
        Merge::None => unreachable!("a command without a merge rule is not split"),
    }
    Some(out)
}

/// Moves the encoded elements, which are strings or nil, to their positions. `None` if a part is incomplete.
fn by_position(version: Version, parts: &[(Vec<u8>, Vec<usize>)]) -> Option<Vec<u8>> {
    let line_len = |bytes: &[u8]| Some(bytes.iter().position(|byte| *byte == b'\n')? + 1);
    let mut elements = vec![&[][..]; parts.iter().map(|(_, keys)| keys.len()).sum()];
    for (bytes, keys) in parts {
        let mut rest = &bytes[line_len(bytes)?..];
        for position in keys {
            let header = line_len(rest)?;
            let len =
                parse_i64(rest.get(1..header.checked_sub(2)?)?).and_then(|len| usize::try_from(len).ok());
            *elements.get_mut(*position)? = rest.split_off(..header + len.map_or(0, |len| len + 2))?;
        }
    }
    let mut out = Vec::with_capacity(parts.iter().map(|(bytes, _)| bytes.len() + 8).sum());
    ReplyWriter::new(&mut out, version).array(elements.len());
    elements.iter().for_each(|element| out.extend_from_slice(element));
    Some(out)
}

fn integer(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(n) = reply { Some(*n) } else { None }
}

/// The encoded elements of an array that a shard has written. `None` for any other reply, such as nil.
pub fn elements(reply: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    items_of_aggregate(reply).filter(|_| reply.starts_with(b"*"))
}

/// As [`elements`], also of a set, or the keys and values of a map.
pub(crate) fn items_of_aggregate(reply: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let (b'*' | b'~' | b'%', Some(_), mut rest) = first_line(reply)? else { return None };
    Some(std::iter::from_fn(move || {
        let mut after = rest;
        let mut open = 1;
        while open > 0 {
            let (kind, count);
            (kind, count, after) = first_line(after)?;
            open -= 1;
            match (kind, count) {
                (b'$' | b'=' | b'!', Some(bytes)) => after = after.get(bytes + 2..)?,
                (b'*' | b'~' | b'>', Some(count)) => open += count,
                (b'%', Some(count)) => open += 2 * count,
                _ => {}
            }
        }
        rest.split_off(..rest.len() - after.len())
    }))
}

/// The type of a reply, the length that follows it, and the bytes after that line.
fn first_line(reply: &[u8]) -> Option<(u8, Option<usize>, &[u8])> {
    let end = reply.iter().position(|byte| *byte == b'\r')?;
    let count = parse_i64(reply.get(1..end)?).and_then(|count| usize::try_from(count).ok());
    Some((reply[0], count, reply.get(end + 2..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_the_wrong_type_gives_an_error() {
        for rule in [Merge::Sum, Merge::Concat, Merge::Any] {
            for part in ["?\r\n", "+OK\r\n", "*1\r\n:1\r\n"] {
                assert!(
                    merge(rule, Version::Resp2, &[(part.into(), Vec::new())])
                        .starts_with(b"-ERR another node")
                );
            }
        }
    }
}
