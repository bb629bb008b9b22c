//! `FT.TAGVALS`: the distinct tags of an attribute.

use std::collections::BTreeSet;

use carousel_protocol::resp::ReplyWriter;

use crate::definition::Definition;
use crate::error::{Error, Result};
use crate::index::{Index, Postings, Scope};
use crate::pace::Pace;
use crate::part::{Part, Row, Task};
use crate::request::attribute_of;

/// The task that lists the tags of the attribute with this name.
///
/// # Errors
/// There is no such `TAG` attribute.
pub fn tags_task(definition: &Definition, name: &[u8]) -> Result<Task> {
    attribute_of(definition, name, "TAG").map(Task::ListTags)
}

/// The tags that documents of the scope have, as the keys of rows.
pub(crate) async fn list(index: &Index, scope: &Scope, attribute: usize, pace: &Pace<'_>) -> Result<Part> {
    let terms = &index.fields.get(attribute).ok_or(Error::Retry)?.terms;
    let mut part = Part::default();
    let mut quota = pace.quota();
    for (tag, id) in terms.starting_at(b"") {
        let (is_used, docs) = match terms.postings(id) {
            Postings::One(doc) => (scope.docs.contains(*doc), 1),
            Postings::Many(docs) => (!docs.is_disjoint(&scope.docs), docs.len() as usize),
        };
        if is_used {
            let row = Row { key: tag.into(), ..Row::default() };
            quota.charge(row.bytes())?;
            part.rows.push(row);
        }
        pace.spend(150 + (docs + tag.len()) / 4).await?;
    }
    Ok(part)
}

/// Writes the reply from the answers to [`Task::ListTags`].
///
/// # Errors
/// The time is over, or the reply is too long.
pub async fn write_tags(parts: &[Part], out: &mut ReplyWriter<'_>, pace: &Pace<'_>) -> Result<()> {
    let mut tags = BTreeSet::new();
    for tag in parts.iter().flat_map(Part::keys) {
        tags.insert(tag);
        pace.spend(300).await?;
    }
    out.set(tags.len());
    for tag in tags {
        out.bulk(tag);
        if out.is_over() {
            return Err(Error::limit("the reply would be too long"));
        }
        pace.spend(50 + tag.len() / 4).await?;
    }
    Ok(())
}
