//! The text of `docs/reference/settings.md`.

use super::TABLE;
use super::scope::Reach;

/// The table, and what is not in it, as Markdown: the text of `docs/reference/settings.md`.
fn markdown() -> String {
    let mut out = String::from(
        "# Settings\n\n\
         ```\ncarousel-server [FILE] [--setting value]...\n```\n\n\
         The file uses redis.conf syntax, and arguments override it. `--include FILE` reads another file at that position.\n\
         An unknown setting or an invalid value stops the start with an error.\n\
         A size may have a unit, and then a fraction, as in `1.5gb`. `k`, `m` and `g` are powers of 1000. `kb`, `mb`, `gb`, `KiB`, `MiB` and `GiB` are powers of 1024.\n\n\
         The column *live* marks the settings that [can change](../operate/settings.md) while the node runs. A change of those marked `cluster` or\n\
         `uniform` reaches all nodes and outlives restarts. Those marked `node` stay with their node.\n\
         Most [other settings of Redis](#settings-of-redis-that-carousel-does-not-have) are accepted with a warning.\n\
         The file may also have [`user` lines](../operate/security.md) and [`rename-command` lines](security.md#renaming-and-disabling-commands).\n\
         Valkey's `primaryauth`, `primaryuser`, `commandlog-execution-slower-than` and `commandlog-slow-execution-max-len` are\n\
         aliases of `masterauth`, `masteruser`, `slowlog-log-slower-than` and `slowlog-max-len`.\n\
         See [text files](node.md#text-files) for encodings and line ends.\n\n\
         | setting | default | unit | values | live | meaning |\n|---|---|---|---|---|---|\n",
    );
    for spec in TABLE {
        let default = if spec.default.is_empty() { "(empty)".into() } else { format!("`{}`", spec.default) };
        let live = match Reach::of(spec.name) {
            Some(Reach::Node) => "node",
            Some(Reach::Cluster) => "cluster",
            Some(Reach::Uniform) => "uniform",
            None => "",
        };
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
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../docs/reference/settings.md");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, markdown()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), markdown(), "run the test with UPDATE_DOCS=1 set");
    }
}
