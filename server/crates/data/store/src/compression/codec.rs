//! The calls of zstd.
//!
//! A frame never leaves the process, and its entry names its dictionary. So a frame has neither zstd's magic number nor a
//! dictionary's id, which would be a tenth of a short one.

use std::cell::RefCell;
use std::io::Cursor;
use std::sync::Arc;

use zstd::zstd_safe::zstd_sys::{ZDICT_finalizeDictionary, ZDICT_isError, ZDICT_params_t};
use zstd::zstd_safe::{
    CCtx, CDict, CParameter, DCtx, DDict, DParameter, DictAttachPref, FrameFormat, WriteBuf, compress_bound,
};

/// Level 1 takes a third less time, and up to a tenth more memory.
const LEVEL: i32 = 3;
/// The length of the magic number with which a frame or a dictionary begins.
const MAGIC_BYTES: usize = 4;
/// The length of a dictionary's id, which follows its magic number.
const ID_BYTES: usize = 4;
/// Space for a dictionary's header and entropy tables.
const TABLES_BYTES_MAX: usize = 1024;

/// With this much space behind a value, zstd copies its last bytes as fast as the others.
const SPARE_BYTES: usize = 32;

/// The usual search tables of [`LEVEL`] lose most matches in a longer content.
const USUAL_CONTENT_BYTES_MAX: usize = 1 << 20;

thread_local! {
    // Working memory. No result depends on what a context has done before.
    static COMPRESSING: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static EXPANDING: RefCell<DCtx<'static>> = RefCell::new(expanding_context());
}

fn expanding_context() -> DCtx<'static> {
    let mut context = DCtx::create();
    context.set_parameter(DParameter::Format(FrameFormat::Magicless)).expect("zstd knows this format");
    context
}

/// What is needed to expand the frames of one [`Encoder`].
pub(crate) struct Dictionary(Option<DDict<'static>>);

impl Dictionary {
    pub(super) fn memory_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, DDict::sizeof)
    }

    /// Expands a frame into `value`.
    ///
    /// # Panics
    /// If the frame does not expand to exactly that length. Memory is then damaged, and no reply may be made of it.
    pub(crate) fn expand(&self, frame: &[u8], value: &mut [u8]) {
        self.expand_to(frame, value.len(), value);
    }

    /// As [`Self::expand`], to the end of `out`. It saves filling that space with zeros first.
    pub(crate) fn append_expanded(&self, frame: &[u8], len: usize, out: &mut Vec<u8>) {
        out.reserve(len + SPARE_BYTES);
        let mut end = Cursor::new(out);
        end.set_position(end.get_ref().len() as u64);
        self.expand_to(frame, len, &mut end);
    }

    fn expand_to<Buffer: WriteBuf + ?Sized>(&self, frame: &[u8], len: usize, buffer: &mut Buffer) {
        let expanded = EXPANDING.with_borrow_mut(|context| match &self.0 {
            Some(dictionary) => context.decompress_using_ddict(buffer, frame, dictionary),
            None => context.decompress(buffer, frame),
        });
        assert_eq!(expanded, Ok(len), "a compressed value expands to its length");
    }
}

/// Compresses with one dictionary. Its search tables are several times as large as the [`Dictionary`] that values keep alive.
pub(super) struct Encoder {
    tables: SearchTables,
    dictionary: Arc<Dictionary>,
    content_bytes: usize,
}

enum SearchTables {
    None,
    Usual(CDict<'static>),
    /// In a context of their own, because only a context can choose their size.
    Wide(RefCell<CCtx<'static>>),
}

/// A context whose search tables, of 6 MiB, find matches in several MiB of content.
fn wide_context(dictionary: &[u8]) -> CCtx<'static> {
    let parameters = [
        CParameter::CompressionLevel(LEVEL),
        CParameter::WindowLog(23),
        CParameter::HashLog(20),
        CParameter::ChainLog(19),
        // Otherwise zstd copies the tables for each long value.
        CParameter::ForceAttachDict(DictAttachPref::ForceAttach),
    ];
    let mut context = CCtx::create();
    for parameter in parameters {
        context.set_parameter(parameter).expect("zstd knows this parameter");
    }
    context.load_dictionary(dictionary).expect("zstd has made this dictionary");
    context
}

impl Encoder {
    pub(super) fn without_dictionary() -> Self {
        Self { tables: SearchTables::None, dictionary: Arc::new(Dictionary(None)), content_bytes: 0 }
    }

    /// With a dictionary that has only content.
    pub(super) fn of_content(content: &[u8]) -> Self {
        // Without the zeros, zstd would parse content that happens to begin with a dictionary's magic number.
        let dictionary = [&[0; MAGIC_BYTES + ID_BYTES], content].concat();
        Self::of_dictionary(&dictionary, content.len())
    }

    /// With a dictionary of this content, whose entropy tables suit the examples. `lengths` divides `examples` into values.
    pub(super) fn of_examples(content: &[u8], examples: &[u8], lengths: &[usize]) -> Self {
        assert_eq!(lengths.iter().sum::<usize>(), examples.len());
        let count = u32::try_from(lengths.len()).expect("a sample is small");
        let parameters = ZDICT_params_t { compressionLevel: LEVEL, notificationLevel: 0, dictID: 0 };
        let mut dictionary = vec![0u8; content.len() + TABLES_BYTES_MAX];
        // SAFETY: each pointer comes with the length of its slice, and the `count` lengths add up to that of `examples`. zstd writes
        // only to `dictionary`, and keeps no pointer.
        let written = unsafe {
            ZDICT_finalizeDictionary(
                dictionary.as_mut_ptr().cast(),
                dictionary.len(),
                content.as_ptr().cast(),
                content.len(),
                examples.as_ptr().cast(),
                lengths.as_ptr(),
                count,
                parameters,
            )
        };
        // SAFETY: this only compares a number.
        if unsafe { ZDICT_isError(written) } != 0 {
            return Self::of_content(content);
        }
        // Frames do not repeat an id of 0.
        dictionary[MAGIC_BYTES..MAGIC_BYTES + ID_BYTES].fill(0);
        Self::of_dictionary(&dictionary[..written], content.len())
    }

    fn of_dictionary(bytes: &[u8], content_bytes: usize) -> Self {
        let dictionary = Arc::new(Dictionary(Some(DDict::create(bytes))));
        let tables = match content_bytes {
            ..=USUAL_CONTENT_BYTES_MAX => SearchTables::Usual(CDict::create(bytes, LEVEL)),
            _ => SearchTables::Wide(RefCell::new(wide_context(bytes))),
        };
        Self { tables, dictionary, content_bytes }
    }

    pub(super) fn dictionary(&self) -> &Arc<Dictionary> {
        &self.dictionary
    }

    /// The bytes of values that its dictionary has.
    pub(super) fn content_bytes(&self) -> usize {
        self.content_bytes
    }

    /// Returns the value's frame, which lies in `buffer`.
    pub(super) fn compress<'b>(&self, value: &[u8], buffer: &'b mut Vec<u8>) -> &'b [u8] {
        buffer.clear();
        buffer.reserve_exact(compress_bound(value.len()));
        let written = COMPRESSING.with_borrow_mut(|context| match &self.tables {
            SearchTables::None => context.compress(buffer, value, LEVEL),
            SearchTables::Usual(tables) => context.compress_using_cdict(buffer, value, tables),
            SearchTables::Wide(own) => own.borrow_mut().compress2(buffer, value),
        });
        written.expect("the buffer holds any frame");
        &buffer[MAGIC_BYTES..]
    }
}
