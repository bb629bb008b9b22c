//! Splits piped input into lines, in any of the encodings and with any of the line ends that editors write.

use std::io::{self, BufRead, Read};

use carousel_protocol::text::{self, QuoteState};

/// The lines of a stream. A line is returned as soon as it has ended, so the writer may wait for its reply.
pub struct Input {
    source: Box<dyn BufRead + Send>,
    /// The last line ended with CR, so an LF that follows belongs to it.
    after_cr: bool,
    /// A line has ended with CR alone. Until then, a CR in quotes is a part of a value.
    has_cr_ends: bool,
}

impl Input {
    /// The lines of `source`.
    pub fn new(source: impl Read + Send + 'static) -> Self {
        let source = Box::new(io::BufReader::new(text::decoder(source)));
        Self { source, after_cr: false, has_cr_ends: false }
    }

    /// The next line without its end; `None` after the last.
    ///
    /// # Errors
    /// The stream cannot be read.
    pub fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        let mut quotes = QuoteState::default();
        loop {
            let chunk = self.source.fill_buf()?;
            let Some(&first) = chunk.first() else { return Ok((!line.is_empty()).then_some(line)) };
            if std::mem::take(&mut self.after_cr) {
                if first == b'\n' {
                    self.source.consume(1);
                    continue;
                }
                self.has_cr_ends = true;
            }
            let end = chunk.iter().position(|&byte| {
                quotes.push(byte);
                byte == b'\n' || byte == b'\r' && (self.has_cr_ends || !quotes.is_open())
            });
            let bytes = end.unwrap_or(chunk.len());
            line.extend(&chunk[..bytes]);
            self.after_cr = chunk.get(bytes) == Some(&b'\r');
            self.source.consume(bytes + usize::from(end.is_some()));
            if end.is_some() {
                return Ok(Some(line));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pipe that delivers one byte at a time.
    struct Trickle(std::vec::IntoIter<u8>);

    impl Read for Trickle {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            Ok(self.0.next().map(|byte| buffer[0] = byte).map_or(0, |()| 1))
        }
    }

    fn lines(bytes: &[u8]) -> Vec<String> {
        let all = |mut input: Input| -> Vec<String> {
            std::iter::from_fn(|| input.next_line().unwrap())
                .map(|line| String::from_utf8(line).unwrap())
                .collect()
        };
        let bytes = bytes.to_vec();
        let whole = all(Input::new(io::Cursor::new(bytes.clone())));
        assert_eq!(all(Input::new(Trickle(bytes.into_iter()))), whole);
        whole
    }

    #[test]
    fn marks_encodings_and_line_ends_do_not_change_the_lines() {
        for bytes in [
            &b"a\n\nb c\n"[..],
            b"a\r\n\r\nb c",
            b"a\r\rb c\r",
            b"\xEF\xBB\xBFa\r\n\nb c\r",
            b"\xFF\xFEa\0\r\0\n\0\n\0b\0 \0c\0",
            b"\xFE\xFF\0a\0\n\0\n\0b\0 \0c",
        ] {
            assert_eq!(lines(bytes), ["a", "", "b c"], "{bytes:?}");
        }
    }

    #[test]
    fn a_cr_in_quotes_is_data_unless_cr_ends_the_lines() {
        assert_eq!(lines(b"a\r\nb \"c\rd\"\r\n"), ["a", "b \"c\rd\""]);
        assert_eq!(lines(b"a\rb it's\rc it's\r"), ["a", "b it's", "c it's"]);
    }
}
