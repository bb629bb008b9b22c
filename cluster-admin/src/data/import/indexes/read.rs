//! Asks the source for its search indexes.

use anyhow::{Result, bail};
use carousel_client::{Address, Reply};
use carousel_protocol::admin::StoredIndex;

use super::{IndexName, definition};
use crate::connect::code::Code;
use crate::data::import::source::{Client, Product, Source};

/// The indexes of the source.
#[derive(Default)]
pub(in crate::data::import) struct Listing {
    /// Each index, with its definition or the reason why that is not known.
    pub(super) indexes: Vec<(IndexName, Result<StoredIndex, String>)>,
    /// The definitions come from `FT.INFO`, which omits some details.
    pub(super) is_rebuilt: bool,
    /// The error with which the source has refused to list its indexes.
    pub(super) refusal: Option<String>,
}

impl Listing {
    pub(in crate::data::import) async fn read(source: &Source) -> Result<Self> {
        let primaries = source.primaries().await?;
        let mut listing = Self::default();
        if source.product == Product::Carousel {
            let node = &primaries[0].node;
            let reply = call(&mut source.client(node).await?, &[b"CAROUSEL", b"INDEXES"]).await?;
            match reply.as_bytes().and_then(|json| serde_json::from_slice::<Vec<StoredIndex>>(json).ok()) {
                Some(stored) => {
                    listing.indexes.extend(stored.into_iter().map(|one| (IndexName::of(&one), Ok(one))))
                }
                None => listing.add_node(source, node).await?,
            }
        } else {
            // Without a coordinator, each primary of a Redis Cluster has its own indexes.
            for primary in &primaries {
                listing.add_node(source, &primary.node).await?;
            }
        }
        Ok(listing)
    }

    /// The highest database that has an index.
    pub(in crate::data::import) fn database_max(&self) -> Option<u16> {
        self.indexes.iter().map(|(name, _)| name.database).max()
    }

    pub(super) fn has(&self, name: &IndexName) -> bool {
        self.indexes.iter().any(|(known, _)| known == name)
    }

    async fn add_node(&mut self, source: &Source, node: &Address) -> Result<()> {
        let mut client = source.client(node).await?;
        // Redis has indexes only in database 0, but lists them in each.
        let databases = match source.product {
            Product::Redis => vec![0],
            Product::Carousel | Product::Valkey => client.selectable_databases().await?,
        };
        for database in databases {
            client.select(database).await?;
            let names = call(&mut client, &[b"FT._LIST"]).await?;
            if let Reply::Error(text) = names {
                if Code::of(&text) != Code::UnknownCommand {
                    self.refusal = Some(text);
                }
                break;
            }
            for bytes in names.as_array().unwrap_or_default().iter().filter_map(Reply::as_bytes) {
                let name =
                    IndexName { database: database.try_into()?, name: String::from_utf8_lossy(bytes).into() };
                if !self.has(&name) {
                    let index = rebuild(&name, &call(&mut client, &[b"FT.INFO", bytes]).await?);
                    self.is_rebuilt |= index.is_ok();
                    self.indexes.push((name, index));
                }
            }
        }
        Ok(())
    }
}

fn rebuild(name: &IndexName, info: &Reply) -> Result<StoredIndex, String> {
    if let Some(text) = info.as_error() {
        return Err(format!("the source refuses FT.INFO: {text}"));
    }
    let arguments = definition::arguments(info).ok_or("the reply to FT.INFO has an unknown form")?;
    Ok(StoredIndex::new(name.database, name.name.clone(), arguments))
}

/// A refusal that will pass is an error, so that the caller tries again. Any other is a reply.
async fn call(client: &mut Client, args: &[&[u8]]) -> Result<Reply> {
    match client.wire.call(args).await? {
        Reply::Error(text) if matches!(Code::of(&text), Code::Loading | Code::Busy) => bail!(text),
        reply => Ok(reply),
    }
}
