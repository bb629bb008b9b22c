//! The names and the bytes of pieces.

use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};
use carousel_protocol::feed::{put_bytes, take_bytes};
use openssl::sha::sha256;
use serde::{Deserialize, Serialize};

use crate::data::storage::Place;
use crate::data::storage::checksum::Checksum;

const FORMAT: &str = "carousel-archive";
const VERSION: u32 = 2;
const HEADER_LEVEL: i32 = 3;

/// The name of a piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Name {
    /// Its number. A merged piece has all numbers up to `last`.
    pub(super) first: u64,
    pub(super) last: u64,
    /// The time of the moment before it, or 0.
    pub(super) after_ms: u64,
}

/// The name of the object that has the frames of a base, or of a long piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct BodyName {
    /// The number of its piece.
    pub(super) number: u64,
    /// The time of its last moment.
    pub(super) unix_ms: u64,
    pub(super) is_base: bool,
}

/// All that can be read of a piece without a key.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Header {
    /// The id of the cluster or lone node.
    pub(super) source: String,
    /// The public keys to which it is encrypted.
    pub(super) recipients: Vec<String>,
    /// The databases that it lacks.
    pub(super) left_out: Vec<u16>,
    /// The times of its moments. There is at least one.
    pub(super) moments: Vec<u64>,
    /// Where the feed goes on after the last.
    pub(super) positions: String,
    /// If its frames are an object of their own.
    pub(super) body: Option<Body>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Body {
    pub(super) name: BodyName,
    pub(super) checksum: Checksum,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: String,
    version: u32,
    content: T,
}

#[derive(Clone, Default)]
pub(super) struct Piece {
    pub(super) header: Header,
    /// Sealed files of frames: one for each piece that was merged into this one.
    pub(super) parts: Vec<Vec<u8>>,
}

impl Name {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.strip_suffix(".piece")?.split('-').map(|number| number.parse().ok());
        let name = Self { first: numbers.next()??, last: numbers.next()??, after_ms: numbers.next()?? };
        (name.to_string() == text && name.first <= name.last).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}-{:010}-{}.piece", self.first, self.last, self.after_ms)
    }
}

impl BodyName {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (numbers, kind) = text.split_once('.')?;
        let (number, unix_ms) = numbers.split_once('-')?;
        let name =
            Self { number: number.parse().ok()?, unix_ms: unix_ms.parse().ok()?, is_base: kind == "base" };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for BodyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}-{}.{}", self.number, self.unix_ms, if self.is_base { "base" } else { "changes" })
    }
}

impl Header {
    pub(super) fn last_ms(&self) -> u64 {
        *self.moments.last().expect("a piece has a moment")
    }

    pub(super) fn is_base(&self) -> bool {
        self.body.as_ref().is_some_and(|body| body.name.is_base)
    }
}

impl Piece {
    /// The digest at the end also covers the name, so a piece that was renamed counts as damaged.
    pub(super) fn encode(&self, name: Name) -> Vec<u8> {
        let header = Versioned { format: FORMAT.into(), version: VERSION, content: &self.header };
        let json = serde_json::to_vec(&header).expect("a header has only numbers and text");
        let mut bytes = Vec::new();
        put_bytes(&mut bytes, name.to_string().as_bytes());
        put_bytes(&mut bytes, &zstd::bulk::compress(&json, HEADER_LEVEL).expect("the level is valid"));
        self.parts.iter().for_each(|part| put_bytes(&mut bytes, part));
        let digest = sha256(&bytes);
        bytes.extend(digest);
        bytes
    }

    /// # Errors
    /// The piece is missing or damaged, or cannot be read.
    pub(super) fn read(archive: &Place, name: Name) -> Result<Self> {
        let place = archive.join(&name.to_string());
        let bytes = place.read()?.with_context(|| format!("{place} is missing"))?;
        let damaged = || format!("{place} is damaged");
        let (mut rest, digest) = bytes.split_last_chunk().with_context(damaged)?;
        ensure!(
            sha256(rest) == *digest && take_bytes(&mut rest) == Some(name.to_string().as_bytes()),
            damaged()
        );
        let json = zstd::decode_all(take_bytes(&mut rest).with_context(damaged)?);
        let header: Versioned<serde_json::Value> =
            serde_json::from_slice(&json.with_context(damaged)?).with_context(damaged)?;
        if header.version > VERSION {
            bail!(
                "{place} has version {}, which this program cannot read: upgrade cluster-admin",
                header.version
            );
        }
        let header: Header = serde_json::from_value(header.content).with_context(damaged)?;
        ensure!(!header.moments.is_empty(), damaged());
        Ok(Self { header, parts: std::iter::from_fn(|| take_bytes(&mut rest).map(Vec::from)).collect() })
    }
}
