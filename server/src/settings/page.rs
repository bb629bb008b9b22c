//! The text of `docs/settings.md`.

use super::TABLE;

/// The table, and what is not in it, as Markdown: the text of `docs/settings.md`.
pub fn markdown() -> String {
    let mut out = String::from(
        "# Settings\n\n\
         `carousel-server [FILE] [--setting value]...`: settings come from a file in redis.conf syntax, then from\n\
         arguments, which win; `--include FILE` reads another file at its place among them. `CONFIG GET` shows them; `CONFIG SET` changes those marked *live* at run time, and\n\
         `CONFIG REWRITE` writes them back to the file. What does not parse, or is unknown, stops the start with one\n\
         line that says so. Settings of Redis that have no meaning here are accepted with one warning; those whose\n\
         silent absence would be a danger (encrypted TLS keys, renamed commands, `replicaof`) are refused. They stand [below](#settings-of-redis-that-carousel-does-not-have).\n\n\
         | setting | default | unit | values | live | meaning |\n|---|---|---|---|---|---|\n",
    );
    for spec in TABLE {
        let default = if spec.default.is_empty() { "(empty)".into() } else { format!("`{}`", spec.default) };
        let live = if spec.mutable { "yes" } else { "" };
        let row = [&format!("`{}`", spec.name), &default, spec.unit, &spec.values(), live, spec.doc];
        out.push_str(&format!("| {} |\n", row.join(" | ")));
    }
    out + &super::foreign::markdown()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_of_settings_is_this_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/settings.md");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, markdown()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), markdown(), "run the test with UPDATE_DOCS=1 set");
    }
}
