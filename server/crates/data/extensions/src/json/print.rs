//! From the stored form to JSON text.

use super::node::{Kind, Node, needs_escape};

/// The strings of `JSON.GET` for indentation, line ends, and the space after a name.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Style<'a> {
    pub(super) indent: &'a [u8],
    pub(super) newline: &'a [u8],
    pub(super) space: &'a [u8],
}

/// Appends the compact text of a value.
pub fn print(node: Node<'_>, out: &mut Vec<u8>) {
    let body = node.body();
    match node.kind() {
        Kind::Null => out.extend_from_slice(b"null"),
        Kind::Boolean => out.extend_from_slice(if body == b"t" { b"true" } else { b"false" }),
        Kind::Integer | Kind::Float => out.extend_from_slice(body),
        Kind::Plain => print_plain(body, out),
        Kind::Escaped => print_string(body, out),
        kind @ (Kind::Array | Kind::Object) => {
            let is_object = kind == Kind::Object;
            let mut separator = b',';
            out.push(if is_object { b'{' } else { b'[' });
            for item in node.items() {
                match item.kind() {
                    Kind::Plain => print_plain(item.body(), out),
                    _ => print(item, out),
                }
                separator = if is_object && separator == b',' { b':' } else { b',' };
                out.push(separator);
            }
            out.truncate(out.len() - usize::from(node.count() > 0));
            out.push(if is_object { b'}' } else { b']' });
        }
    }
}

#[inline]
fn print_plain(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(text);
    out.push(b'"');
}

/// Appends a string with its quotes and escapes.
pub fn print_string(mut text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    while let Some(at) = text.iter().copied().position(needs_escape) {
        out.extend_from_slice(&text[..at]);
        match b"\"\\\n\r\t\x08\x0c".iter().position(|byte| *byte == text[at]) {
            Some(known) => out.extend_from_slice(&[b'\\', b"\"\\nrtbf"[known]]),
            None => out.extend_from_slice(format!("\\u{:04x}", text[at]).as_bytes()),
        }
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
    out.push(b'"');
}

/// Writes text in a style, up to a length.
pub(super) struct Printer<'a> {
    pub(super) style: Style<'a>,
    pub(super) out: &'a mut Vec<u8>,
    /// Writing fails soon after `out` is longer.
    pub(super) end_max: usize,
    pub(super) depth: usize,
}

impl Printer<'_> {
    pub(super) fn value(&mut self, node: Node<'_>) -> Option<()> {
        if node.is_container() && self.style != Style::default() {
            let children = node.children().map(|(name, value)| (name.map(Node::body), value));
            return self.container(node.kind(), children, Self::value);
        }
        self.out.reserve((node.end - node.at) * 5 / 4 + 32);
        print(node, self.out);
        self.check()
    }

    /// Writes an array or an object. `write` writes each child after its name.
    pub(super) fn container<'n, T>(
        &mut self,
        kind: Kind,
        children: impl Iterator<Item = (Option<&'n [u8]>, T)>,
        mut write: impl FnMut(&mut Self, T) -> Option<()>,
    ) -> Option<()> {
        let &[open, close] = if kind == Kind::Object { b"{}" } else { b"[]" };
        let mut is_empty = true;
        self.out.push(open);
        self.depth += 1;
        for (name, child) in children {
            if !std::mem::take(&mut is_empty) {
                self.out.push(b',');
            }
            self.line()?;
            if let Some(name) = name {
                print_string(name, self.out);
                self.out.push(b':');
                self.out.extend_from_slice(self.style.space);
            }
            write(self, child)?;
        }
        self.depth -= 1;
        if !is_empty {
            self.line()?;
        }
        self.out.push(close);
        Some(())
    }

    fn line(&mut self) -> Option<()> {
        self.out.extend_from_slice(self.style.newline);
        (0..self.depth).try_for_each(|_| self.check().map(|()| self.out.extend_from_slice(self.style.indent)))
    }

    fn check(&self) -> Option<()> {
        (self.out.len() <= self.end_max).then_some(())
    }
}
