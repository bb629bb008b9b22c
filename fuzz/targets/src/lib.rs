//! What is fuzzed: functions that take any bytes, and panic where something is not as it must be.
//!
//! `fuzz/fuzz_targets` hands them to libFuzzer, `tests/corpus.rs` plays the corpora, and mutates them, on a stable toolchain.

mod commands;
mod dump_file;
mod extensions;
mod peer;
mod records;
mod requests;
mod restore;
mod settings;
mod shard;
mod streams;

pub use carousel_commands::exercise_hyperloglog as hyperloglog;
pub use carousel_script::fuzz::{cjson, cmsgpack, pattern, structs};
pub use commands::commands;
pub use dump_file::dump_file;
pub use extensions::{json, json_path, stored};
pub use peer::peer;
pub use records::records;
pub use requests::requests;
pub use restore::restore;
pub use settings::settings;
pub use streams::streams;

/// One thing that is fuzzed.
#[derive(Clone, Copy)]
pub struct Target {
    /// Names it, and the folder of its corpus.
    pub name: &'static str,
    /// Takes any bytes.
    pub run: fn(&[u8]),
    /// Pieces of input that mean something to it.
    pub words: &'static [&'static [u8]],
}

/// All of them.
pub const TARGETS: &[Target] = &[
    Target { name: "requests", run: requests, words: requests::WORDS },
    Target { name: "records", run: records, words: records::WORDS },
    Target { name: "restore", run: restore, words: restore::WORDS },
    Target { name: "dump_file", run: dump_file, words: dump_file::WORDS },
    Target { name: "commands", run: commands, words: commands::WORDS },
    Target { name: "settings", run: settings, words: settings::WORDS },
    Target { name: "peer", run: peer, words: peer::WORDS },
    Target { name: "json", run: json, words: extensions::JSON_WORDS },
    Target { name: "json_path", run: json_path, words: extensions::PATH_WORDS },
    Target { name: "stored", run: stored, words: extensions::STORED_WORDS },
    Target { name: "streams", run: streams, words: streams::WORDS },
    Target {
        name: "hyperloglog",
        run: hyperloglog,
        words: &[b"\x7f\xff", b"\x3f", b"\x80", b"\xff", b"\x40\x00"],
    },
    Target {
        name: "cjson",
        run: cjson,
        words: &[b"[", b"{\"a\":", b"\\ud83d", b"\\u0000", b"1e999", b"null", b","],
    },
    Target {
        name: "cmsgpack",
        run: cmsgpack,
        words: &[b"\x91", b"\x81", b"\xdd\xff\xff\xff\xff", b"\xdb\x7f\0\0\0", b"\xc0"],
    },
    Target {
        name: "structs",
        run: structs,
        words: &[b"!8", b"i8", b"c0", b"c2147483647", b"s", b"x", b"<", b"\0"],
    },
    Target {
        name: "pattern",
        run: pattern,
        words: &[b"(", b")", b"()", b".-", b"%b()", b"%f[%a]", b"%1", b"[^", b"\0"],
    },
];
