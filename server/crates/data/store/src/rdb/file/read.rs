//! Reads a dump file record by record. It holds one record in memory.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::ops::Range;

use crc_fast::{CrcAlgorithm, Digest};

use super::super::input::{Fault, Input};
use super::super::read::{Reader, Text};
use super::super::skip::{skip_key_metadata, skip_module_data, skip_value};
use super::super::{ForeignType, VALKEY_VERSION, checksum, kind, template};
use super::{HEADER_BYTES, MemberExpiries, opcode};

/// The checksum is updated once this many bytes have been read, because an update has a fixed cost.
const CHECKSUM_BATCH_BYTES: usize = 32 << 10;
/// Buffers that a large value has grown shrink back to this size.
const BUFFER_KEPT_BYTES: usize = 1 << 20;
/// The first version that ends with a checksum.
const CHECKSUM_VERSION: u16 = 5;

/// Why and where a file cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("at offset {offset}{}: {fault}", in_key(.key.as_deref()))]
pub struct FileError {
    /// How many bytes had been read.
    pub offset: u64,
    /// The key whose value was being read.
    pub key: Option<Vec<u8>>,
    /// The cause.
    pub fault: FileFault,
}

fn in_key(key: Option<&[u8]>) -> String {
    key.map(|key| format!(", in key '{}'", key[..key.len().min(128)].escape_ascii())).unwrap_or_default()
}

/// The cause of a [`FileError`].
#[derive(Debug, thiserror::Error)]
pub enum FileFault {
    /// The input failed.
    #[error(transparent)]
    Io(io::Error),
    /// The header is wrong. The text says what the input seems to be.
    #[error("not an RDB file: {0}")]
    NotRdb(&'static str),
    /// The input ends before the file does.
    #[error("the data is truncated")]
    Truncated,
    /// The bytes break the format in this way.
    #[error("the data is damaged: {0}")]
    Damaged(&'static str),
    /// A type or record whose end cannot be found.
    #[error("type {kind} is unknown in RDB version {version}: the data is damaged, or from a newer server")]
    UnknownType {
        /// The record's first byte.
        kind: u8,
        /// The file's version.
        version: u16,
    },
    /// As [`Self::UnknownType`], but another product is known to use the number.
    #[error("{0}")]
    ForeignType(ForeignType),
    /// Some slots in the file are incomplete copies.
    #[error(
        "the server was importing slots when it wrote this: finish or cancel the migration, and try again"
    )]
    SlotImport,
}

/// What a file holds.
#[derive(Debug)]
pub enum Record<'a> {
    /// A property of the file, such as `redis-ver` or `repl-stream-db`.
    Aux {
        /// Its name.
        name: &'a [u8],
        /// Its value.
        value: &'a [u8],
    },
    /// The source code of a function library.
    Library(&'a [u8]),
    /// A key of a type that Carousel has.
    Key(Entry<'a>),
    /// A key of a type that Carousel lacks.
    Unsupported {
        /// Its database.
        database: u64,
        /// Its name.
        key: &'a [u8],
        /// Its type, for people.
        type_name: String,
    },
}

/// A key and its value. Only the outline of a collection has been checked: [`load`](crate::rdb::load) checks the rest.
#[derive(Debug)]
pub struct Entry<'a> {
    /// Its database.
    pub database: u64,
    /// Its name.
    pub key: &'a [u8],
    /// When it expires, in Unix milliseconds, which are at least 1.
    pub expires_at_ms: Option<u64>,
    /// Where its record begins in the file.
    pub offset: u64,
    /// When its members expire, in a file of KeyDB. [`Self::payload`] lacks these times.
    pub member_expiries: Option<&'a MemberExpiries>,
    kind: u8,
    version: u16,
    /// The field names, if the value refers to a template.
    names: &'a [u8],
    value: &'a [u8],
    string: Option<&'a [u8]>,
}

impl<'a> Entry<'a> {
    /// The value, if it is a string.
    pub fn string(&self) -> Option<&'a [u8]> {
        self.string
    }

    /// The bytes of the encoded value.
    pub(crate) fn value_len(&self) -> usize {
        self.names.len() + self.value.len()
    }

    /// Appends the value as a payload for RESTORE.
    pub fn payload(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.reserve(self.value_len() + 11);
        out.push(self.kind);
        out.extend_from_slice(self.names);
        out.extend_from_slice(self.value);
        out.extend_from_slice(&self.version.to_le_bytes());
        let sum = checksum(&out[start..]);
        out.extend_from_slice(&sum.to_le_bytes());
    }
}

/// The field names that hashes refer to by id.
struct Template {
    count: u64,
    /// Encoded as in a payload.
    names: Vec<u8>,
}

/// A record, as positions in the input's buffer.
enum Found {
    Aux(Range<usize>, Range<usize>),
    Library(Range<usize>),
    Key { start: usize, kind: u8, key: Range<usize>, value: Range<usize>, template: Option<u64> },
    Unsupported(Range<usize>, String),
    End,
}

/// Reads a dump file. It takes no byte from its input beyond the file's end.
pub struct FileReader<R> {
    input: Input<R>,
    version: u16,
    /// The checksum and the number of the bytes before those in the input's buffer.
    sum: Digest,
    summed: u64,
    database: u64,
    expires_at_ms: Option<u64>,
    /// The key whose value is being read.
    key: Option<Range<usize>>,
    /// Those of the last key.
    member_expiries: Option<MemberExpiries>,
    /// The auxiliary field that ended the search for the last key's member expiries.
    read_ahead: Option<Found>,
    templates: BTreeMap<u64, Template>,
    /// For the two strings of a record, if they are compressed or are integers.
    decoded: [Vec<u8>; 2],
    search_indexes: u64,
    is_finished: bool,
}

impl<R: BufRead> FileReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// If the input is not a dump file.
    pub fn new(input: R) -> Result<Self, FileError> {
        let mut reader = Self {
            input: Input::new(input),
            version: 0,
            sum: Digest::new(CrcAlgorithm::Crc64Redis),
            summed: 0,
            database: 0,
            expires_at_ms: None,
            key: None,
            member_expiries: None,
            read_ahead: None,
            templates: BTreeMap::new(),
            decoded: Default::default(),
            search_indexes: 0,
            is_finished: false,
        };
        if let Err(fault @ Fault::Io(_)) = reader.input.take(HEADER_BYTES) {
            return Err(reader.error(fault));
        }
        match version(&reader.input.bytes) {
            Ok(version) => reader.version = version,
            Err(fault @ FileFault::Truncated) => return Err(reader.fail(fault)),
            Err(fault) => return Err(FileError { offset: 0, key: None, fault }),
        }
        Ok(reader)
    }

    /// The file's RDB version. Valkey's are 80 and above.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// How many bytes have been read.
    pub fn offset(&self) -> u64 {
        self.summed + self.input.bytes.len() as u64
    }

    /// How many search indexes have been skipped at least. Only the module that wrote their definitions can read them.
    pub fn search_indexes(&self) -> u64 {
        self.search_indexes
    }

    /// The input, at the first byte that has not been read.
    pub fn into_inner(self) -> R {
        self.input.stream
    }

    /// The next record, or `None` once the end has been read and the checksum is right.
    ///
    /// # Errors
    /// If the input fails or is damaged. Damage within a string shows only in the checksum, at the end. Do not read on after
    /// an error.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>, FileError> {
        if self.is_finished {
            return Ok(None);
        }
        let found = match self.read_ahead.take() {
            Some(found) => found,
            None => self.find()?,
        };
        let offset = self.offset();
        if matches!(found, Found::Key { .. }) {
            self.read_member_expiries().map_err(|fault| self.error(fault))?;
        }
        let Self { input: Input { bytes, .. }, decoded: [first, second], .. } = self;
        let decode = |at: Range<usize>, buffer, key: Option<&[u8]>| {
            decode(&bytes[at], buffer).ok_or_else(|| FileError {
                offset,
                key: key.map(Vec::from),
                fault: FileFault::Damaged("a compressed string cannot be expanded"),
            })
        };
        Ok(Some(match found {
            Found::End => return Ok(None),
            Found::Aux(name, value) => {
                Record::Aux { name: decode(name, first, None)?, value: decode(value, second, None)? }
            }
            Found::Library(code) => Record::Library(decode(code, first, None)?),
            Found::Unsupported(key, type_name) => {
                Record::Unsupported { database: self.database, key: decode(key, first, None)?, type_name }
            }
            Found::Key { start, kind, key, value, template } => {
                let key = decode(key, first, None)?;
                Record::Key(Entry {
                    database: self.database,
                    key,
                    expires_at_ms: self.expires_at_ms,
                    offset: self.summed + start as u64,
                    member_expiries: self.member_expiries.as_ref().filter(|members| members.count() > 0),
                    kind,
                    version: self.version,
                    names: template.map_or(&[], |id| &self.templates[&id].names),
                    string: match kind {
                        kind::STRING => Some(decode(value.clone(), second, Some(key))?),
                        _ => None,
                    },
                    value: &bytes[value],
                })
            }
        }))
    }

    /// Reads up to the end of the next record that the caller gets.
    fn find(&mut self) -> Result<Found, FileError> {
        self.expires_at_ms = None;
        loop {
            self.key = None;
            if self.input.bytes.len() >= CHECKSUM_BATCH_BYTES {
                self.update_checksum();
            }
            let first = self.input.byte().map_err(|fault| self.error(fault))?;
            if first == opcode::SLOT_IMPORT && self.version >= VALKEY_VERSION {
                return Err(self.fail(FileFault::SlotImport));
            }
            if let Some(found) = self.record(first).map_err(|fault| self.error(fault))? {
                return Ok(found);
            }
        }
    }

    /// Reads the auxiliary fields that follow a key, up to the first that is not about the key's members.
    fn read_member_expiries(&mut self) -> Result<(), Fault> {
        self.member_expiries = None;
        self.key = None;
        while self.input.peek()? == Some(opcode::AUX) {
            self.input.byte()?;
            let name_at = self.input.string()?;
            let value_at = self.input.string()?;
            let [name_buffer, value_buffer] = &mut self.decoded;
            let name = decode(&self.input.bytes[name_at.clone()], name_buffer);
            let value = decode(&self.input.bytes[value_at.clone()], value_buffer);
            let members = self.member_expiries.get_or_insert_default();
            let is_taken = name.zip(value).is_some_and(|(name, value)| members.add(name, value));
            if !is_taken {
                self.read_ahead = Some(Found::Aux(name_at, value_at));
                break;
            }
        }
        Ok(())
    }

    fn record(&mut self, first: u8) -> Result<Option<Found>, Fault> {
        let input = &mut self.input;
        // A time of 0 or less is in the past, but 0 means no expiry to RESTORE.
        let time = |ms: i64| Some(ms.max(1).unsigned_abs());
        match first {
            opcode::AUX => return Ok(Some(Found::Aux(input.string()?, input.string()?))),
            opcode::LIBRARY => return Ok(Some(Found::Library(input.string()?))),
            opcode::END => return self.end().map(|()| Some(Found::End)),
            opcode::DATABASE => self.database = input.count()?,
            opcode::EXPIRY_MS => self.expires_at_ms = time(i64::from_le_bytes(input.array()?)),
            opcode::EXPIRY_SECONDS => {
                self.expires_at_ms = time(i64::from(i32::from_le_bytes(input.array()?)) * 1000);
            }
            opcode::IDLE_TIME => input.counts(1)?,
            opcode::FREQUENCY => _ = input.take(1)?,
            opcode::DATABASE_SIZES => input.counts(2)?,
            opcode::SLOT_SIZES => input.counts(3)?,
            opcode::MODULE_DATA => self.search_indexes = self.search_indexes.max(skip_module_data(input)?),
            kind::KEY_METADATA => skip_key_metadata(input)?,
            opcode::HASH_TEMPLATE if self.version < VALKEY_VERSION => {
                let id = input.count()?;
                let start = input.bytes.len();
                let count = input.each(Input::string)?;
                let names = [&[template::NAMES_PLAIN], &input.bytes[start..]].concat();
                self.templates.insert(id, Template { count, names });
            }
            // No key follows an opcode, so the bytes after an unknown one must not be read as a key.
            opcode::LOWEST.. => return Err(Fault::UnknownType(first)),
            kind => return self.key(kind).map(Some),
        }
        Ok(None)
    }

    fn key(&mut self, kind: u8) -> Result<Found, Fault> {
        let input = &mut self.input;
        let start = input.bytes.len() - 1;
        let key = input.string()?;
        self.key = Some(key.clone());
        if ForeignType::of(kind, self.version).is_some() {
            return Err(Fault::UnknownType(kind));
        }
        let mut value_start = key.end;
        let missing = || Fault::Invalid("a hash refers to a template that the file does not have");
        let (kind, template) = match kind {
            kind::HASH_TEMPLATE_LISTPACK_BY_ID if self.version < VALKEY_VERSION => {
                let values = input.string()?;
                let id = template::id_in(&input.bytes[values]).filter(|id| self.templates.contains_key(id));
                (kind::HASH_TEMPLATE_LISTPACK, Some(id.ok_or_else(missing)?))
            }
            kind::HASH_TEMPLATE_BY_ID if self.version < VALKEY_VERSION => {
                let id = input.count()?;
                value_start = input.bytes.len();
                let count = self.templates.get(&id).ok_or_else(missing)?.count;
                (0..count).try_for_each(|_| input.string().map(drop))?;
                (kind::HASH_TEMPLATE, Some(id))
            }
            _ => match skip_value(kind, self.version, input)? {
                Some(name) => return Ok(Found::Unsupported(key, name)),
                None => (kind, None),
            },
        };
        Ok(Found::Key { start, kind, key, value: value_start..input.bytes.len(), template })
    }

    fn end(&mut self) -> Result<(), Fault> {
        if self.version >= CHECKSUM_VERSION {
            self.update_checksum();
            let stored = u64::from_le_bytes(self.input.array()?);
            if stored != 0 && stored != self.sum.finalize() {
                return Err(Fault::Invalid("the checksum is wrong"));
            }
        }
        self.is_finished = true;
        Ok(())
    }

    fn update_checksum(&mut self) {
        self.sum.update(&self.input.bytes);
        self.summed += self.input.bytes.len() as u64;
        for buffer in [&mut self.input.bytes].into_iter().chain(&mut self.decoded) {
            buffer.clear();
            buffer.shrink_to(BUFFER_KEPT_BYTES);
        }
    }

    #[cold]
    fn error(&self, fault: Fault) -> FileError {
        self.fail(match fault {
            Fault::Io(error) => FileFault::Io(error),
            Fault::End => FileFault::Truncated,
            Fault::Invalid(what) => FileFault::Damaged(what),
            Fault::UnknownType(kind) => match ForeignType::of(kind, self.version) {
                Some(foreign) => FileFault::ForeignType(foreign),
                None => FileFault::UnknownType { kind, version: self.version },
            },
        })
    }

    fn fail(&self, fault: FileFault) -> FileError {
        let key =
            self.key.clone().and_then(|at| decode(&self.input.bytes[at], &mut Vec::new()).map(Vec::from));
        FileError { offset: self.offset(), key, fault }
    }
}

/// The bytes of an encoded string. They are in `buffer` unless the input has them as they are.
fn decode<'a>(encoded: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    match Reader::new(encoded).string().ok()? {
        Text::Plain(bytes) => return Some(bytes),
        Text::Inflated(bytes) => *buffer = bytes,
        Text::Integer(digits) => {
            buffer.clear();
            buffer.extend_from_slice(&digits);
        }
    }
    Some(buffer)
}

/// The version in a header, which may be cut short.
fn version(header: &[u8]) -> Result<u16, FileFault> {
    let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"));
    let Some(digits) = digits else {
        return Err(FileFault::NotRdb(match header {
            [] => "it is empty",
            [0x1f, 0x8b, ..] => "it is compressed with gzip; decompress it first",
            [0x28, 0xb5, 0x2f, 0xfd, ..] => "it is compressed with zstd; decompress it first",
            [b'P', b'K', 3, 4, ..] => "it is a zip archive; unpack it first",
            [b'*', b'0'..=b'9', ..] => "it holds commands, as an append-only file does",
            _ => "it begins with neither REDIS nor VALKEY",
        }));
    };
    if header.len() < HEADER_BYTES {
        return Err(FileFault::Truncated);
    }
    let version = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    version.filter(|version| *version > 0).ok_or(FileFault::NotRdb("its header has no version"))
}
