//! The stored form of a document: a tree in which every value begins with its kind and length.
//!
//! A *head* is one byte with the kind in its upper 3 bits. The lower 5 are the length, or 29, 30 or 31 if that follows in 1, 2
//! or 4 little-endian bytes. The body of a number is its canonical text, and that of a string its UTF-8. The body of a
//! container is a head whose length is the number of children, and then these. A child of an object is a string and a value.

use std::cmp::Ordering;

/// Containers within each other.
pub const DEPTH_MAX: usize = 128;
/// The stored size of a document.
pub const BYTES_MAX: usize = 64 << 20;
const INLINE_MAX: usize = 28;

/// What a value is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "they are JSON's")]
pub enum Kind {
    Null,
    /// The body is `t` or `f`.
    Boolean,
    Integer,
    Float,
    /// A string with no character that JSON escapes.
    Plain,
    /// Any other string.
    Escaped,
    Array,
    Object,
}

/// A number of a document.
#[derive(Clone, Copy, Debug)]
pub enum Number {
    /// Within 64 bits, signed or not.
    Integer(i128),
    /// Finite.
    Float(f64),
}

impl Number {
    /// The nearest double.
    pub fn as_f64(self) -> f64 {
        match self {
            Self::Integer(value) => value as f64,
            Self::Float(value) => value,
        }
    }

    pub(super) fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(a), Self::Integer(b)) => Some(a.cmp(&b)),
            _ => self.as_f64().partial_cmp(&other.as_f64()),
        }
    }

    /// Appends it as a value. An integer beyond 64 bits becomes a float. `None` if it is not finite.
    pub(super) fn put(self, out: &mut Vec<u8>) -> Option<()> {
        match self {
            Self::Integer(value) if (i64::MIN.into()..=u64::MAX.into()).contains(&value) => {
                put_value(out, Kind::Integer, value.to_string().as_bytes());
            }
            _ => {
                let value = Some(self.as_f64()).filter(|value| value.is_finite())?;
                put_value(out, Kind::Float, ryu::Buffer::new().format_finite(value).as_bytes());
            }
        }
        Some(())
    }
}

/// Appends a head.
#[inline]
pub(super) fn put_head(out: &mut Vec<u8>, kind: Kind, len: usize) {
    let ([first, second, third, fourth], kind) = ((len as u32).to_le_bytes(), (kind as u8) << 5);
    match len {
        0..=INLINE_MAX => out.push(kind | first),
        29..0x100 => out.extend_from_slice(&[kind | 29, first]),
        0x100..0x1_0000 => out.extend_from_slice(&[kind | 30, first, second]),
        _ => out.extend_from_slice(&[kind | 31, first, second, third, fourth]),
    }
}

/// Appends a value that is no container.
#[inline]
pub(super) fn put_value(out: &mut Vec<u8>, kind: Kind, body: &[u8]) {
    put_head(out, kind, body.len());
    out.extend_from_slice(body);
}

/// The heads of a container with so many children of so many bytes.
pub(super) fn container_heads(kind: Kind, count: usize, bytes: usize) -> Vec<u8> {
    let mut heads = Vec::with_capacity(10);
    put_head(&mut heads, Kind::Null, count);
    let count_bytes = heads.len();
    put_head(&mut heads, kind, count_bytes + bytes);
    heads.rotate_left(count_bytes);
    heads
}

/// The kind of a string with this text.
pub(super) fn string_kind(text: &[u8]) -> Kind {
    if text.iter().copied().any(needs_escape) { Kind::Escaped } else { Kind::Plain }
}

pub(super) fn needs_escape(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

/// The length in the head at `at`, and the offset after the head.
#[inline]
fn head(bytes: &[u8], at: usize) -> Option<(usize, usize)> {
    let byte = |offset: usize| bytes.get(at + offset).copied().map(usize::from);
    Some(match byte(0)? & 31 {
        29 => (byte(1)?, at + 2),
        30 => (byte(1)? | byte(2)? << 8, at + 3),
        31 => (byte(1)? | byte(2)? << 8 | byte(3)? << 16 | byte(4)? << 24, at + 5),
        len => (len, at + 1),
    })
}

/// A value within a valid document.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    document: &'a [u8],
    /// The offsets of its head, its body and its end.
    pub(super) at: usize,
    pub(super) body_at: usize,
    pub(super) end: usize,
}

impl<'a> Node<'a> {
    /// The whole document.
    pub fn root(document: &'a [u8]) -> Self {
        Self::at(document, 0)
    }

    #[inline]
    pub(super) fn at(document: &'a [u8], at: usize) -> Self {
        let (len, body_at) = head(document, at).expect("the document is valid");
        Self { document, at, body_at, end: body_at + len }
    }

    /// Another value of the same document.
    #[inline]
    pub(super) fn other(self, at: usize) -> Self {
        Self::at(self.document, at)
    }

    /// What it is.
    #[inline]
    pub fn kind(self) -> Kind {
        use Kind::{Array, Boolean, Escaped, Float, Integer, Null, Object, Plain};
        [Null, Boolean, Integer, Float, Plain, Escaped, Array, Object]
            [usize::from(self.document[self.at] >> 5)]
    }

    #[inline]
    pub(super) fn body(self) -> &'a [u8] {
        &self.document[self.body_at..self.end]
    }

    /// It as a document of its own.
    pub(super) fn bytes(self) -> &'a [u8] {
        &self.document[self.at..self.end]
    }

    /// The UTF-8 of a string.
    pub fn string(self) -> Option<&'a [u8]> {
        matches!(self.kind(), Kind::Plain | Kind::Escaped).then(|| self.body())
    }

    /// The value of `true` or `false`.
    pub fn boolean(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then(|| self.body() == b"t")
    }

    /// The value of a number.
    pub fn number(self) -> Option<Number> {
        let text = || str::from_utf8(self.body()).ok();
        match self.kind() {
            Kind::Integer => text()?.parse().ok().map(Number::Integer),
            Kind::Float => text()?.parse().ok().map(Number::Float),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn is_container(self) -> bool {
        self.kind() as u8 >= Kind::Array as u8
    }

    /// The number of children, and the offset of the first. Other values than containers have none.
    #[inline]
    pub(super) fn count_and_first(self) -> (usize, usize) {
        if self.is_container() {
            head(self.document, self.body_at).expect("the document is valid")
        } else {
            (0, self.end)
        }
    }

    /// The number of children.
    pub fn count(self) -> usize {
        self.count_and_first().0
    }

    /// The elements of an array, or the names and values of an object in turn.
    #[inline]
    pub fn items(self) -> impl Iterator<Item = Self> + Clone {
        let mut at = self.count_and_first().1;
        std::iter::from_fn(move || (at < self.end).then(|| self.other(at)).inspect(|item| at = item.end))
    }

    /// The children, with the names of those of an object.
    #[inline]
    pub(super) fn children(self) -> impl Iterator<Item = (Option<Self>, Self)> + Clone {
        let mut items = self.items();
        let has_names = self.kind() == Kind::Object;
        std::iter::from_fn(move || Some((if has_names { Some(items.next()?) } else { None }, items.next()?)))
    }

    /// Containers within each other, with itself.
    pub(super) fn depth(self) -> usize {
        if self.is_container() { 1 + self.items().map(Self::depth).max().unwrap_or(0) } else { 0 }
    }

    /// Equality as JSON: the order of members does not count. `1` equals `1.0` unless it `is_strict`.
    pub(super) fn equals(self, other: Self, is_strict: bool) -> bool {
        fn sorted(node: Node<'_>) -> Vec<(Option<&[u8]>, Node<'_>)> {
            let mut children: Vec<_> =
                node.children().map(|(name, value)| (name.map(Node::body), value)).collect();
            children.sort_by_key(|(name, _)| *name);
            children
        }
        match (self.number().zip(other.number()), self.string().zip(other.string())) {
            (Some(_), _) if is_strict && self.kind() != other.kind() => false,
            (Some((a, b)), _) => a.compare(b) == Some(Ordering::Equal),
            (_, Some((a, b))) => a == b,
            _ if self.kind() != other.kind() || self.count() != other.count() => false,
            _ if self.is_container() => sorted(self)
                .into_iter()
                .zip(sorted(other))
                .all(|(a, b)| a.0 == b.0 && a.1.equals(b.1, is_strict)),
            _ => self.body() == other.body(),
        }
    }
}

/// Whether the bytes are one well-formed tree within the limits. The text of numbers and strings is not checked.
pub(super) fn is_valid(document: &[u8]) -> bool {
    /// The end of the value at `at`.
    fn check(bytes: &[u8], at: usize, depth: usize) -> Option<usize> {
        let (len, body_at) = head(bytes, at)?;
        let (bytes, kind) = (bytes.get(..body_at + len)?, bytes[at] >> 5);
        if kind >= Kind::Array as u8 {
            let ((count, mut at), depth) = (head(bytes, body_at)?, depth.checked_sub(1)?);
            for _ in 0..count {
                if kind == Kind::Object as u8 {
                    at = check(bytes, at, 0).filter(|_| Node::at(bytes, at).string().is_some())?;
                }
                at = check(bytes, at, depth)?;
            }
            return Some(at).filter(|at| *at == bytes.len());
        }
        Some(bytes.len())
    }
    document.len() <= BYTES_MAX && check(document, 0, DEPTH_MAX) == Some(document.len())
}
