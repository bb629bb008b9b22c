//! Compiles Lua 5.1, changed so that it hashes all bytes of a string.
//!
//! Lua interns every string, and hashes at most 32 of its bytes. Long keys that differ only in an id then collide, and a script's time
//! grows with the square of their number. Redis makes the same change, so tables also have the same order as there.

#![allow(clippy::disallowed_methods, reason = "a build script is not part of the simulation")]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// How `luaS_newlstr` computes the distance between the bytes that it hashes.
const STEP_BY_LENGTH: &str = "(l>>5)+1";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    // `lua-src` does not tell where its sources are, so the compiler keeps each preprocessed file beside its object.
    let flags = env::var("CFLAGS").unwrap_or_default();
    // SAFETY: this program has no other thread yet.
    unsafe { env::set_var("CFLAGS", format!("{flags} -save-temps=obj")) };
    let lua = lua_src::Build::new().try_build(lua_src::Lua51)?;

    let mut files =
        fs::read_dir(lua.lib_dir())?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.sort();
    let strings = files
        .iter()
        .find(|path| ends_with(path, "lstring.i"))
        .ok_or("the compiler has not kept lstring.i")?;
    let source = fs::read_to_string(strings)?;
    assert_eq!(source.matches(STEP_BY_LENGTH).count(), 1, "Lua's hash function has changed");
    let changed = PathBuf::from(env::var("OUT_DIR")?).join("lstring.i");
    fs::write(&changed, source.replace(STEP_BY_LENGTH, "1"))?;

    cc::Build::new()
        .warnings(false)
        .file(changed)
        .objects(files.iter().filter(|path| ends_with(path, ".o") && !ends_with(path, "lstring.o")))
        // `mlua-sys` calls Lua too, and is linked after this crate.
        .link_lib_modifier("+whole-archive")
        .compile("carousel_lua");
    Ok(())
}

fn ends_with(path: &Path, end: &str) -> bool {
    path.to_string_lossy().ends_with(end)
}
