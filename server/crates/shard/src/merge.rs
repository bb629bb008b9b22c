//! Merges the replies to the parts of a command that was split by its keys.

use carousel_protocol::command_table::Merge;
use carousel_protocol::resp::{Reply, ReplyWriter, Version, parse_reply};

/// Merges the parts' replies, each given with the positions of its keys among all keys. If a part failed, the first
/// error is the reply.
pub fn merge(merge: Merge, version: Version, parts: &[(Vec<u8>, Vec<usize>)]) -> Vec<u8> {
    if let Some((error, _)) = parts.iter().find(|(bytes, _)| bytes.first() == Some(&b'-')) {
        return error.clone();
    }
    let mut replies = Vec::with_capacity(parts.len());
    for (bytes, keys) in parts {
        match parse_reply(bytes).expect("shards answer replies") {
            Some((reply, _)) => replies.push((reply, keys)),
            // This part was cut off at the output limit, so the merged reply would exceed it too.
            None => return bytes.clone(),
        }
    }
    let replies = replies.into_iter();
    let mut out = Vec::new();
    let mut writer = ReplyWriter::new(&mut out, version);
    match merge {
        Merge::Sum => writer.integer(replies.map(|(reply, _)| integer(&reply)).sum()),
        Merge::Ok => writer.ok(),
        Merge::PerKey | Merge::Concat => {
            let mut elements: Vec<(usize, Reply)> = Vec::new();
            for (reply, keys) in replies {
                let Reply::Array(items) = reply else { unreachable!("the command answers an array") };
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
                    other => unreachable!("elements are strings or nil, not {other:?}"),
                }
            }
        }
        Merge::Any => {
            let found = replies.map(|(reply, _)| reply).find(|reply| *reply != Reply::Null);
            match found {
                Some(Reply::Bulk(bytes)) => writer.bulk(&bytes),
                None => writer.null(),
                Some(other) => unreachable!("the command answers a string or nil, not {other:?}"),
            }
        }
        Merge::None => unreachable!("a command without a merge rule is not split"),
    }
    out
}

fn integer(reply: &Reply) -> i64 {
    match reply {
        Reply::Integer(n) => *n,
        other => unreachable!("the command answers an integer, not {other:?}"),
    }
}
